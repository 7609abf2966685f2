# A replica set on one machine, for trying holdfast and developing against it. It survives the loss of a container, but not of the machine.
# docs/start/containers.md lists the commands. Applications in this network connect to proxy:6379.
x-member: &member
  image: ${HOLDFAST_IMAGE:-localhost/holdfast:1.1.0}
  restart: unless-stopped
  # Before a master stops, it needs time to hand over to a replica and to take a checkpoint.
  stop_grace_period: 5m
  read_only: true
  environment:
    HOLDFAST_CLUSTER_SECRET: ${HOLDFAST_SECRET:?make one with openssl rand -hex 32}
    HOLDFAST_PROXY_SECRET: ${HOLDFAST_PROXY_SECRET:?make another one with openssl rand -hex 32}
    HOLDFAST_REQUIREPASS: ${HOLDFAST_PASSWORD:?choose a password}

services:
  a:
    <<: *member
    command: server /etc/holdfast/holdfast.conf --replica-set main --service-port 6379 --sentinel-port 26379 --cluster-announce-ip a
    volumes: ["a:/data"]
    # The port for the live page.
    ports: ["127.0.0.1:${HOLDFAST_PAGE_PORT:-9000}:9000"]
  b:
    <<: *member
    command: server /etc/holdfast/holdfast.conf --replica-set main --service-port 6379 --sentinel-port 26379 --cluster-announce-ip b
    volumes: ["b:/data"]
  c:
    <<: *member
    command: server /etc/holdfast/holdfast.conf --replica-set main --service-port 6379 --sentinel-port 26379 --cluster-announce-ip c
    volumes: ["c:/data"]
  # Keeps its clients' connections open when a member fails.
  proxy:
    image: ${HOLDFAST_IMAGE:-localhost/holdfast:1.1.0}
    restart: unless-stopped
    read_only: true
    command: proxy --member a:17000,b:17000,c:17000 --listen 0.0.0.0:6379
    environment:
      HOLDFAST_PROXY_SECRET: ${HOLDFAST_PROXY_SECRET:?make another one with openssl rand -hex 32}
    # The port for clients on the host machine.
    ports: ["127.0.0.1:${HOLDFAST_SERVICE_PORT:-6379}:6379"]
  # Forms the replica set at the first start. On later starts, this service changes nothing.
  create:
    image: ${HOLDFAST_IMAGE:-localhost/holdfast:1.1.0}
    command: cluster create --wait 120 a:7000 b:7000 c:7000
    environment:
      HOLDFAST_PASSWORD: ${HOLDFAST_PASSWORD:?choose a password}

volumes:
  a:
  b:
  c:
