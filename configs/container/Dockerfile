# zkd in place of the official ZooKeeper image, and a second image that also has zklab.
#
#   docker build -t zkd -f configs/container/Dockerfile .
#   docker build -t zklab --target lab -f configs/container/Dockerfile .
#
# To use binaries that are already built, put them into the directory prebuilt/ of the build context
# and add --build-arg BINARIES=prebuilt. scripts/images does so.
ARG BASE=debian:bookworm-slim
ARG BINARIES=compiled

FROM rust:1.95-bookworm AS compiled-zkd
# The commit for --version, because the build context has no .git.
ARG ZKD_COMMIT
WORKDIR /src
COPY . .
# A checkout on Windows has plain files in place of these links.
RUN ln -sfn ../zkd/build.rs zklab/build.rs && ln -sfn ../../configs/scenarios zklab/scenario/scenarios
RUN cargo build --profile dist --locked --workspace --bin zkd && strip -o /zkd target/dist/zkd

FROM compiled-zkd AS compiled-zklab
ARG ZKD_COMMIT
RUN cargo build --profile dist --locked --workspace --bin zklab && strip -o /zklab target/dist/zklab

FROM scratch AS prebuilt-zkd
COPY --chmod=755 prebuilt/zkd /

FROM scratch AS prebuilt-zklab
COPY --chmod=755 prebuilt/zkd prebuilt/zklab /

FROM ${BINARIES}-zkd AS zkd-binary
FROM ${BINARIES}-zklab AS zklab-binaries

FROM ${BASE} AS runtime
# Health checks written for the official image call nc, curl, wget and pgrep.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates curl libgssapi-krb5-2 libssl3 netcat-openbsd procps wget \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb \
 && groupadd --gid 1000 zookeeper \
 && useradd --uid 1000 --gid zookeeper --home-dir /data --no-create-home --shell /usr/sbin/nologin zookeeper \
 && install -d -o zookeeper -g zookeeper /conf /opt/zkd \
 && ln -s /conf /opt/zkd/conf \
 && ln -s /opt/zkd /apache-zookeeper-3.9.5-bin \
 && install -d -o zookeeper -g root -m 775 /data /datalog /logs
# zkd configures itself from these variables, unless /conf/zoo.cfg exists.
ENV ZOO_CONF_DIR=/conf \
    ZOO_DATA_DIR=/data \
    ZOO_DATA_LOG_DIR=/datalog \
    ZOO_LOG_DIR=/logs \
    ZOO_TICK_TIME=2000 \
    ZOO_INIT_LIMIT=5 \
    ZOO_SYNC_LIMIT=2 \
    ZOO_AUTOPURGE_PURGEINTERVAL=0 \
    ZOO_AUTOPURGE_SNAPRETAINCOUNT=3 \
    ZOO_MAX_CLIENT_CNXNS=60 \
    ZOO_STANDALONE_ENABLED=true \
    ZOO_ADMINSERVER_ENABLED=true \
    ZOOCFGDIR=/conf \
    PATH=$PATH:/opt/zkd/bin
VOLUME ["/data", "/datalog", "/logs"]
EXPOSE 2181 2888 3888 8080
# Probes written for the official image run bin/zkServer.sh and bin/zkCli.sh.
WORKDIR /opt/zkd
HEALTHCHECK CMD ["zkd-healthcheck"]
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["zkServer.sh", "start-foreground"]
COPY --chmod=755 configs/bin/ /opt/zkd/bin/
COPY --chmod=755 configs/container/docker-entrypoint.sh /
COPY --chmod=755 configs/container/zkd-healthcheck /usr/local/bin/

FROM ${BASE} AS lab
RUN apt-get update \
 && apt-get install -y --no-install-recommends libssl3 netcat-openbsd socat \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb \
 && useradd --uid 1000 --user-group --home-dir /lab --no-create-home lab \
 && install -d -o lab -g root -m 775 /lab
USER 1000
WORKDIR /lab
EXPOSE 12181-12185
CMD ["zklab-publish"]
COPY --chmod=755 configs/container/zklab-publish /usr/local/bin/
COPY --from=zklab-binaries /zkd /zklab /usr/local/bin/

FROM runtime AS server
COPY --from=zkd-binary /zkd /usr/local/bin/
