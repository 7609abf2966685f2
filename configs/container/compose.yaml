# Six nodes on one machine, for trying holdfast and developing against it. The cluster survives the loss of containers, but not of the machine.
# docs/start/containers.md lists the commands. Clients must be in this network, because nodes redirect clients to each other's addresses.
x-node: &node
  image: ${HOLDFAST_IMAGE:-localhost/holdfast:1.1.0}
  restart: unless-stopped
  # Before a master stops, it needs time to hand over to a replica and to take a checkpoint.
  stop_grace_period: 5m
  read_only: true
  environment:
    HOLDFAST_CLUSTER_SECRET: ${HOLDFAST_SECRET:?make one with openssl rand -hex 32}
    HOLDFAST_REQUIREPASS: ${HOLDFAST_PASSWORD:?choose a password}

services:
  a1:
    <<: *node
    command: server /etc/holdfast/holdfast.conf --cluster-enabled yes --cluster-zone a --cluster-announce-ip a1
    volumes: ["a1:/data"]
    # The live page.
    ports: ["127.0.0.1:${HOLDFAST_PAGE_PORT:-9000}:9000"]
  b1:
    <<: *node
    command: server /etc/holdfast/holdfast.conf --cluster-enabled yes --cluster-zone b --cluster-announce-ip b1
    volumes: ["b1:/data"]
  c1:
    <<: *node
    command: server /etc/holdfast/holdfast.conf --cluster-enabled yes --cluster-zone c --cluster-announce-ip c1
    volumes: ["c1:/data"]
  a2:
    <<: *node
    command: server /etc/holdfast/holdfast.conf --cluster-enabled yes --cluster-zone a --cluster-announce-ip a2
    volumes: ["a2:/data"]
  b2:
    <<: *node
    command: server /etc/holdfast/holdfast.conf --cluster-enabled yes --cluster-zone b --cluster-announce-ip b2
    volumes: ["b2:/data"]
  c2:
    <<: *node
    command: server /etc/holdfast/holdfast.conf --cluster-enabled yes --cluster-zone c --cluster-announce-ip c2
    volumes: ["c2:/data"]
  # Creates the cluster at the first start. On later starts, this service changes nothing.
  create:
    image: ${HOLDFAST_IMAGE:-localhost/holdfast:1.1.0}
    command: cluster create --wait 120 a1:7000 b1:7000 c1:7000 a2:7000 b2:7000 c2:7000
    environment:
      HOLDFAST_PASSWORD: ${HOLDFAST_PASSWORD:?choose a password}

volumes:
  a1:
  b1:
  c1:
  a2:
  b2:
  c2:
