# An ensemble of three servers on one host, at localhost:2181,localhost:2182,localhost:2183.
#
#   docker build -t zkd --target server -f configs/container/Dockerfile .
#   docker compose -f configs/container/compose.yaml up --wait
#
# Set ZKD_IMAGE to use another image.
name: zkd

x-environment: &environment
  ZOO_SERVERS: server.1=zoo1:2888:3888;2181 server.2=zoo2:2888:3888;2181 server.3=zoo3:2888:3888;2181
  ZOO_4LW_COMMANDS_WHITELIST: srvr,ruok,mntr
  ZOO_AUTOPURGE_PURGEINTERVAL: "1"

x-server: &server
  image: ${ZKD_IMAGE:-zkd}
  restart: unless-stopped
  healthcheck:
    # Succeeds only while the server is part of a quorum.
    test: [CMD, zkServer.sh, status]
    interval: 5s
    timeout: 10s
    retries: 6

services:
  zoo1:
    <<: *server
    hostname: zoo1
    environment:
      <<: *environment
      ZOO_MY_ID: "1"
    ports: ["127.0.0.1:2181:2181"]
    volumes: ["data1:/data", "datalog1:/datalog"]

  zoo2:
    <<: *server
    hostname: zoo2
    environment:
      <<: *environment
      ZOO_MY_ID: "2"
    ports: ["127.0.0.1:2182:2181"]
    volumes: ["data2:/data", "datalog2:/datalog"]

  zoo3:
    <<: *server
    hostname: zoo3
    environment:
      <<: *environment
      ZOO_MY_ID: "3"
    ports: ["127.0.0.1:2183:2181"]
    volumes: ["data3:/data", "datalog3:/datalog"]

volumes:
  data1:
  datalog1:
  data2:
  datalog2:
  data3:
  datalog3:
