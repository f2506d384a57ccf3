- hosts: localhost
  connection: local
  gather_facts: false
  collections: [community.docker]
  vars:
    ansible_python_interpreter: /usr/bin/python3
  tasks:
    - name: Label the node
      docker_node: {hostname: "{{ node }}", labels: {zone: east}}
    - name: Create a volume
      docker_volume: {name: data, labels: {team: shop}}
    - name: Create a local network
      docker_network:
        name: front
        attachable: true
        labels: {team: shop}
        ipam_config: [{subnet: 10.66.0.0/24}]
    - name: Create an overlay
      docker_network: {name: mesh, driver: overlay, attachable: true, appends: true}
    - name: Run a container whose image exposes a port
      docker_container: {name: plain, image: "{{ image }}"}
    - name: Run a container with many settings
      docker_container:
        name: full
        image: "{{ image }}"
        env: {MODE: test}
        labels: {team: shop}
        published_ports: ["127.0.0.1:8081:8080"]
        volumes: ["data:/data", "/etc/passwd:/passwd:ro", /cache]
        mounts: [{type: tmpfs, target: /scratch}]
        tmpfs: [/run]
        memory: 64m
        cpus: 0.5
        pids_limit: 100
        restart_policy: unless-stopped
        capabilities: [NET_ADMIN]
        etc_hosts: {other: 192.0.2.7}
        log_driver: json-file
        log_options: {max-size: 1m}
        stop_signal: SIGINT
        healthcheck: {test: [CMD, "true"], interval: 1m}
        networks: [{name: front, aliases: [www], ipv4_address: 10.66.0.9}]
    - name: Run a container on the overlay
      docker_container:
        name: member
        image: "{{ image }}"
        networks: [{name: mesh, aliases: [member, peer]}, {name: front, aliases: [peer]}]
    - name: Connect containers to the overlay
      docker_network: {name: mesh, driver: overlay, connected: [plain, member], appends: true}
    - name: Create a secret
      docker_secret: {name: token, data: honey}
    - name: Create a config
      docker_config: {name: settings, data: "a = b"}
    - name: Run a service
      docker_swarm_service:
        name: api
        image: "{{ image }}"
        replicas: 2
        env: {MODE: test}
        networks: [{name: mesh, aliases: [backend]}]
        secrets: [{secret_name: token}]
        configs: [{config_name: settings}]
        publish: [{published_port: 8082, target_port: 8080}]
        limits: {memory: 64M}
        placement: {constraints: [node.labels.zone == east]}
    - name: Deploy a stack
      docker_stack: {name: shop, compose: [stack.yml], resolve_image: never}
      environment: {IMAGE: "{{ image }}"}
    - name: Describe the cluster
      docker_swarm_info: {nodes: true, services: true}
    - name: Describe the engine
      docker_host_info: {containers: true, images: true, networks: true, volumes: true, disk_usage: true}
