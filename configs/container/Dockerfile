# zkd in place of the official ZooKeeper image: the same variables (ZOO_MY_ID, ZOO_SERVERS …), directories, user and ports.
#
#   docker build -t zkd -f configs/container/Dockerfile .
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p zkd

FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install -y --no-install-recommends libssl3 \
 && rm -rf /var/lib/apt/lists/*
RUN groupadd --gid 1000 zookeeper \
 && useradd --uid 1000 --gid zookeeper --home-dir /data --no-create-home --shell /usr/sbin/nologin zookeeper \
 && install -d -o zookeeper -g zookeeper /conf /data /datalog
COPY --from=build /src/target/release/zkd /usr/local/bin/zkd

# If any ZOO_* variable is set, zkd serve configures itself from them. /conf/zoo.cfg takes precedence if it exists.
ENV ZOO_CONF_DIR=/conf \
    ZOO_DATA_DIR=/data \
    ZOO_DATA_LOG_DIR=/datalog
VOLUME ["/data", "/datalog"]
EXPOSE 2181 2888 3888
USER zookeeper
WORKDIR /data
HEALTHCHECK CMD ["zkd", "status"]
CMD ["zkd", "serve"]
