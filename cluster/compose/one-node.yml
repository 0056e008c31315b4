# One node with four disks. See docs/deploy/containers.md.
services:
  ashlar:
    image: ${ASHLAR_IMAGE:-ashlar}
    hostname: ashlar
    command: ["server", "/data{1...4}"]
    environment:
      ASHLAR_ROOT_ACCESS_KEY: ${ASHLAR_ROOT_ACCESS_KEY:?choose an access key}
      ASHLAR_ROOT_SECRET_KEY: ${ASHLAR_ROOT_SECRET_KEY:?generate one with openssl rand -hex 20}
      ASHLAR_MEMBER: /data{1...4}
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:7401:7401"]
    volumes: ["disk1:/data1", "disk2:/data2", "disk3:/data3", "disk4:/data4"]
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped
    stop_grace_period: 1m

volumes:
  disk1:
  disk2:
  disk3:
  disk4:
