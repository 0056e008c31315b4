# Services as people write them for MinIO. test_containers.py changes the image name.
x-keys: &keys
  MINIO_ROOT_USER: ${ASHLAR_ROOT_ACCESS_KEY}
  MINIO_ROOT_PASSWORD: ${ASHLAR_ROOT_SECRET_KEY}

services:
  bind-mount:
    image: minio/minio
    command: server /data --address :9000 --console-address ":9001"
    environment: *keys
    volumes: ["./created-by-docker:/data"]
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:9000/minio/health/live"]
      interval: 2s
  four-disks:
    image: minio/minio
    command: minio server --quiet /data{1...4}
    environment:
      MINIO_ROOT_USER_FILE: /run/secrets/user
      MINIO_ROOT_PASSWORD_FILE: password
      MINIO_CONSOLE_ADDRESS: ":9001"
    secrets: [user, password]
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
      interval: 2s
  shell:
    image: minio/minio
    entrypoint: sh
    command: -c 'mkdir -p /export/uploads && /usr/bin/minio server /export --console-address :9001'
    environment: *keys
    healthcheck:
      test: timeout 5s bash -c ':> /dev/tcp/127.0.0.1/9000' || exit 1
      interval: 2s

secrets:
  user: {file: user}
  password: {file: password}
