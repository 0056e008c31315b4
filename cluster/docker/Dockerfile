# Build with build.sh, which puts the program and its shared libraries into the build context.
FROM scratch
COPY rootfs/ /
# New volumes take their owner from these mount points.
COPY --chown=10001:10001 mounts/ /
USER 10001:10001
ENV PATH=/usr/bin ASHLAR_LISTEN=0.0.0.0:9000 ASHLAR_ADMIN_LISTEN=0.0.0.0:7401
EXPOSE 9000 7400 7401
ENTRYPOINT ["/usr/bin/ashlar"]
CMD ["server", "/data"]
