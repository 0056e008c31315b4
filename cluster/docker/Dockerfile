# Build with build.sh, which puts the programs and their shared libraries into the build context.
FROM scratch AS base
COPY rootfs/ /
ENV PATH=/usr/bin ASHLAR_LISTEN=0.0.0.0:9000 ASHLAR_ADMIN_LISTEN=0.0.0.0:7401
EXPOSE 9000 7400 7401
ENTRYPOINT ["/usr/bin/minio"]
CMD ["server", "/data"]

# Runs as root, as MinIO's image does, so it can write to the mounts that Docker creates.
FROM base AS root
RUN mkdir -m 1777 /tmp /data
VOLUME /data

FROM base
# New volumes take their owner from these mount points.
COPY --chown=10001:10001 mounts/ /
USER 10001:10001
