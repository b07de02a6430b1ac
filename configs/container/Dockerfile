# zkd in place of the official, Bitnami's or Confluent's ZooKeeper image, and an image that also has
# zklab.
#
#   docker build -t zkd --target server -f configs/container/Dockerfile .
#   docker build -t zkd-bitnami --target bitnami -f configs/container/Dockerfile .
#   docker build -t zkd-confluent --target confluent -f configs/container/Dockerfile .
#   docker build -t zklab --target lab -f configs/container/Dockerfile .
#
# To use binaries that are already built, put them into the directory prebuilt/ of the build context
# and add --build-arg BINARIES=prebuilt. Their license notices belong in prebuilt/licenses/.
# scripts/images does all this.
#
# Docker without buildx runs every stage up to the target, and has no --chmod or --mount. The stages
# of the lab therefore come after those of the server.
ARG BASE=debian:bookworm-slim
ARG RUST=rust:1.100-bookworm
ARG BINARIES=compiled

FROM ${RUST} AS compiled
FROM ${BASE} AS prebuilt

FROM ${BINARIES} AS builder
ARG BINARIES
ENV BINARIES=${BINARIES}
COPY configs/container/build-step /
WORKDIR /src

FROM builder AS context
COPY . .
RUN sh /build-step split

FROM builder AS zkd-dependencies
COPY --from=context /stubs/ ./
RUN sh /build-step dependencies zkd

FROM zkd-dependencies AS zkd-binary
# The commit for --version, because the build context has no .git.
ARG ZKD_COMMIT
COPY --from=context /sources/ ./
RUN sh /build-step program zkd

FROM ${BASE} AS server
# Health checks written for the official image call nc, curl, wget and pgrep.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates curl libgssapi-krb5-2 libssl3 netcat-openbsd procps wget \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb \
 && groupadd --gid 1000 zookeeper \
 && useradd --uid 1000 --gid zookeeper --home-dir /data --no-create-home --shell /usr/sbin/nologin zookeeper \
 && install -d -o zookeeper -g zookeeper /conf /opt/zkd \
 && ln -s /conf /opt/zkd/conf \
 && ln -s /opt/zkd /apache-zookeeper-3.9.5-bin \
 && install -d -o zookeeper -g root -m 775 /data /datalog /logs \
    /bitnami/zookeeper /bitnami/zookeeper/data /var/lib/zookeeper/data /var/lib/zookeeper/log
# zkd configures itself from these variables, unless /conf/zoo.cfg exists.
ENV ZKD_IMAGE_TARGET=server \
    ZOO_CONF_DIR=/conf \
    ZOO_DATA_DIR=/data \
    ZOO_DATA_LOG_DIR=/datalog \
    ZOO_LOG_DIR=/logs \
    ZOO_TICK_TIME=2000 \
    ZOO_INIT_LIMIT=5 \
    ZOO_SYNC_LIMIT=2 \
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
HEALTHCHECK --interval=2s --timeout=10s --retries=30 CMD ["zkd-healthcheck"]
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["zkServer.sh", "start-foreground"]
COPY configs/bin/ /opt/zkd/bin/
COPY configs/container/docker-entrypoint.sh /
COPY configs/container/zkd-healthcheck configs/container/confluent-commands /usr/local/bin/
# A login shell resets the PATH. The other links are the commands of the other images.
RUN chmod 755 /docker-entrypoint.sh /opt/zkd/bin /opt/zkd/bin/* /usr/local/bin/* \
 && ln -s /opt/zkd/bin/zkServer.sh /opt/zkd/bin/zkCli.sh /opt/zkd/bin/zkCleanup.sh /usr/local/bin/ \
 && mkdir -p /opt/bitnami/zookeeper /opt/bitnami/scripts/zookeeper /etc/confluent/docker \
 && ln -s /opt/zkd/bin /opt/bitnami/zookeeper/bin \
 && ln -s /usr/local/bin/zkd-healthcheck /opt/bitnami/scripts/zookeeper/healthcheck.sh \
 && for name in /usr/bin/cub /usr/bin/zookeeper-shell /etc/confluent/docker/run; do \
        ln -s /usr/local/bin/confluent-commands "$name"; \
    done
COPY --from=zkd-binary /licenses/ /usr/share/doc/zkd/licenses/
COPY --from=zkd-binary /zkd /usr/local/bin/

# The vendors' targets empty the variables whose defaults differ; zkd has the vendor's values. They
# keep /data and /datalog, where a container of the target server may have left its data.
FROM server AS bitnami
ENV ZKD_IMAGE_TARGET=bitnami \
    ZOO_CONF_DIR=/opt/bitnami/zookeeper/conf \
    ZOOCFGDIR=/opt/bitnami/zookeeper/conf \
    ZOO_LOG_DIR=/opt/bitnami/zookeeper/logs \
    ZOO_INIT_LIMIT= \
    ZOO_SYNC_LIMIT= \
    ZOO_ADMINSERVER_ENABLED=
COPY configs/container/bitnami-run /opt/bitnami/scripts/zookeeper/run.sh
RUN chmod 755 /opt/bitnami/scripts/zookeeper/run.sh \
 && ln -s /docker-entrypoint.sh /opt/bitnami/scripts/zookeeper/entrypoint.sh \
 && ln -s /opt/bitnami/scripts/zookeeper/entrypoint.sh /opt/bitnami/scripts/zookeeper/run.sh / \
 && install -d -o 1001 -g root -m 775 /bitnami/zookeeper /bitnami/zookeeper/data \
    /opt/bitnami/zookeeper/conf /opt/bitnami/zookeeper/logs
USER 1001
ENTRYPOINT ["/opt/bitnami/scripts/zookeeper/entrypoint.sh"]
CMD ["/opt/bitnami/scripts/zookeeper/run.sh"]

FROM server AS confluent
ENV ZKD_IMAGE_TARGET=confluent \
    ZOO_TICK_TIME= \
    ZOO_INIT_LIMIT= \
    ZOO_SYNC_LIMIT=
# A command may append to Confluent's template, in which zkd must find a requested protection.
RUN useradd --non-unique --uid 1000 --gid zookeeper --create-home appuser \
 && install -d -o zookeeper -g root -m 775 /etc/zookeeper/secrets /etc/confluent/docker
# Compose gives a new container an anonymous volume of the old one only if the image declares it.
VOLUME ["/var/lib/zookeeper/data", "/var/lib/zookeeper/log", "/etc/zookeeper/secrets"]
USER 1000
ENTRYPOINT []
CMD ["/etc/confluent/docker/run"]

FROM zkd-dependencies AS zklab-binary
COPY --from=context /stubs/ ./
RUN sh /build-step dependencies zklab
ARG ZKD_COMMIT
COPY --from=context /sources/ ./
RUN sh /build-step program zklab

FROM ${BASE} AS lab
RUN apt-get update \
 && apt-get install -y --no-install-recommends libssl3 netcat-openbsd socat \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/cache/apt/archives/*.deb \
 && useradd --uid 1000 --user-group --home-dir /lab --no-create-home lab \
 && install -d -o lab -g root -m 775 /lab
COPY configs/container/zklab-publish /usr/local/bin/
RUN chmod 755 /usr/local/bin/zklab-publish
USER 1000
WORKDIR /lab
EXPOSE 12181-12185
CMD ["zklab-publish"]
COPY --from=zklab-binary /licenses/ /usr/share/doc/zkd/licenses/
COPY --from=zkd-binary /zkd /usr/local/bin/
COPY --from=zklab-binary /zklab /usr/local/bin/

# The default target.
FROM server
