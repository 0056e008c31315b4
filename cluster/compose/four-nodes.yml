# Four nodes with two disks each. See docs/deploy/containers.md.
x-node: &node
  image: ${ASHLAR_IMAGE:-ashlar}
  command: ["server", "/data{1...2}", "--peers", "node{1...4}"]
  environment:
    ASHLAR_CLUSTER_SECRET: ${ASHLAR_CLUSTER_SECRET:?generate one with openssl rand -hex 32}
    ASHLAR_ROOT_ACCESS_KEY: ${ASHLAR_ROOT_ACCESS_KEY:?choose an access key}
    ASHLAR_ROOT_SECRET_KEY: ${ASHLAR_ROOT_SECRET_KEY:?generate one with openssl rand -hex 20}
    ASHLAR_MEMBER: /data1
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 1m

services:
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:7401:7401"]
    volumes: ["node1-disk1:/data1", "node1-disk2:/data2"]
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:9001:9000", "127.0.0.1:7402:7401"]
    volumes: ["node2-disk1:/data1", "node2-disk2:/data2"]
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:9002:9000", "127.0.0.1:7403:7401"]
    volumes: ["node3-disk1:/data1", "node3-disk2:/data2"]
  node4:
    <<: *node
    hostname: node4
    ports: ["127.0.0.1:9003:9000", "127.0.0.1:7404:7401"]
    volumes: ["node4-disk1:/data1", "node4-disk2:/data2"]

volumes:
  node1-disk1:
  node1-disk2:
  node2-disk1:
  node2-disk2:
  node3-disk1:
  node3-disk2:
  node4-disk1:
  node4-disk2:
