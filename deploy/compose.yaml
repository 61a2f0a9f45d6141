# A cluster of three nodes for development, on Linux, macOS and Windows:
#
#   docker compose up --wait
#   dqlite 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003/app
#
# Clients connect to the address that the leader advertises, so it must be the same for the nodes
# and for the host. That is why the nodes share one network, whose ports the host publishes.
# Another service in this file reaches the nodes with `network_mode: service:network`.
name: dqlite

x-node: &node
  image: ${DQLITE_IMAGE:-dqlite:0.5.0}
  network_mode: service:network
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  stop_grace_period: 20s
  healthcheck:
    test: [CMD, dqlite, healthcheck, /data/node]
    interval: 2s
    start_period: 30s

x-environment: &environment
  DQLITE_NODE_CLUSTER: 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003
  # The host's clients arrive from the gateway of the containers' network, at a private address.
  # The ports are published only on the host's loopback.
  DQLITE_TRUSTED_NETWORKS: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
  DQLITE_SECRET: # that of your shell, if it has one

services:
  # Holds the network, so that each node can stop without the others.
  network:
    image: busybox:1.37
    command: [sleep, infinity]
    init: true
    restart: unless-stopped
    ports: [127.0.0.1:9001-9003:9001-9003]

  node1:
    <<: *node
    environment:
      <<: *environment
      DQLITE_NODE_ADDRESS: 127.0.0.1:9001
      DQLITE_NODE_BIND_ADDRESS: 0.0.0.0:9001
    volumes: [node1:/data]

  node2:
    <<: *node
    environment:
      <<: *environment
      DQLITE_NODE_ADDRESS: 127.0.0.1:9002
      DQLITE_NODE_BIND_ADDRESS: 0.0.0.0:9002
    volumes: [node2:/data]

  node3:
    <<: *node
    environment:
      <<: *environment
      DQLITE_NODE_ADDRESS: 127.0.0.1:9003
      DQLITE_NODE_BIND_ADDRESS: 0.0.0.0:9003
    volumes: [node3:/data]

volumes:
  node1:
  node2:
  node3:
