// Describes the services of a Compose file as tables, which list the fields, the reader for each
// field, the order in which fields are printed, and alternatives for unsupported fields. What Skep
// does with each accepted field is listed in service/key-handling.ts.

import { dependsOn } from './depends-on.ts'
import { device, envFiles, extension, platform, pullPolicyReader, runtime } from './options.ts'
import {
  anything,
  choice,
  count,
  flag,
  fraction,
  integer,
  list,
  type Names,
  named,
  scalar,
  table,
  text,
} from './reader.ts'
import { deviceCgroupRules, gpus, reservedDevices } from './service/hardware.ts'
import {
  command,
  cpus,
  duration,
  fileReference,
  healthTest,
  hosts,
  labels,
  nameServers,
  ports,
  serviceNetworks,
  size,
  textOrList,
  ulimit,
  variables,
  volume,
  writtenSize,
} from './syntax.ts'

const limitNames: Names = {
  pattern: /^[a-z]+$/,
  allowed: 'use lower-case letters, as in nofile',
}

const updateConfig = table(
  {
    parallelism: count,
    delay: duration,
    failure_action: text,
    monitor: duration,
    max_failure_ratio: fraction,
    order: choice('start-first', 'stop-first'),
  },
  { kept: ['parallelism'] },
)

const genericResource = table({
  discrete_resource_spec: table({ kind: text, value: integer }),
})

const resources = table(
  {
    limits: table({ cpus, memory: size, pids: integer }),
    reservations: table({
      cpus,
      memory: size,
      devices: reservedDevices,
      generic_resources: list(genericResource),
    }),
  },
  { kept: ['limits', 'reservations'] },
)

const deployFields = {
  mode: text,
  replicas: count,
  labels,
  update_config: updateConfig,
  rollback_config: updateConfig,
  resources,
  restart_policy: table(
    { condition: text, delay: duration, max_attempts: count, window: duration },
    { kept: ['max_attempts'] },
  ),
  placement: table({
    constraints: list(text),
    preferences: list(table({ spread: text })),
    max_replicas_per_node: count,
  }),
  endpoint_mode: text,
}

const deploy = table(deployFields, {
  kept: ['replicas', 'update_config', 'rollback_config', 'restart_policy'],
})

const healthCheck = table(
  {
    test: healthTest,
    timeout: duration,
    interval: duration,
    retries: count,
    start_period: duration,
    start_interval: duration,
    disable: flag,
  },
  { kept: ['retries'] },
)

const useVolumes =
  'define a volume in the top-level volumes section, and mount it in each service that needs it'
const useCommand = 'make it part of the command, as in sh -c "prepare && exec serve"'
const useAddress = 'run it as a service, or pass its address in "environment"'

/** Maps each field that a cluster cannot support to the suggested alternative. */
const refused = {
  volume_driver: useVolumes,
  models: useAddress,
  provider: useAddress,
  pre_start: useCommand,
  post_start: useCommand,
  pre_stop: 'make the container run the hook when it receives its stop_signal',
  use_api_socket: 'mount /run/skep/agent.sock in volumes, and place the service on managers',
} as const

const fields = {
  annotations: anything,
  attach: anything,
  blkio_config: anything,
  build: anything,
  cap_add: list(text),
  cap_drop: list(text),
  cgroup: anything,
  cgroupns_mode: text,
  cgroup_parent: text,
  command,
  configs: list(fileReference),
  container_name: text,
  cpu_count: anything,
  cpu_percent: anything,
  cpu_period: count,
  cpu_quota: integer,
  cpu_rt_period: anything,
  cpu_rt_runtime: anything,
  cpu_shares: anything,
  cpus,
  cpuset: anything,
  credential_spec: table({ config: text, file: text, registry: text }),
  depends_on: dependsOn,
  deploy,
  develop: anything,
  device_cgroup_rules: deviceCgroupRules,
  devices: list(device),
  dns: nameServers,
  dns_opt: list(text),
  dns_search: textOrList,
  domainname: text,
  entrypoint: command,
  environment: variables,
  env_file: envFiles,
  expose: list(scalar),
  extends: extension,
  external_links: list(text),
  extra_hosts: hosts,
  gpus,
  group_add: list(scalar),
  hostname: text,
  healthcheck: healthCheck,
  image: text,
  init: flag,
  ipc: text,
  isolation: text,
  label_file: textOrList,
  labels,
  links: list(text),
  logging: table({ driver: text, options: labels }),
  mac_address: text,
  mem_limit: writtenSize,
  mem_reservation: writtenSize,
  mem_swappiness: count,
  memswap_limit: scalar,
  network_mode: text,
  networks: serviceNetworks,
  oom_kill_disable: anything,
  pid: text,
  pids_limit: integer,
  platform,
  ports,
  privileged: flag,
  profiles: list(text),
  pull_policy: pullPolicyReader,
  pull_refresh_after: anything,
  read_only: flag,
  restart: text,
  runtime,
  scale: count,
  secrets: list(fileReference),
  security_opt: list(text),
  shm_size: writtenSize,
  stdin_open: flag,
  stop_grace_period: duration,
  stop_signal: text,
  storage_opt: anything,
  sysctls: labels,
  tmpfs: textOrList,
  tty: flag,
  ulimits: named(ulimit, limitNames),
  user: text,
  oom_score_adj: integer,
  userns_mode: text,
  uts: anything,
  volumes: list(volume),
  volumes_from: list(text),
  working_dir: text,
} as const

export type ServiceKey = keyof typeof fields

export const service = table(fields, {
  kept: [
    'attach',
    'command',
    'entrypoint',
    'healthcheck',
    'init',
    'logging',
    'mem_swappiness',
    'scale',
  ],
  refused,
})

/**
 * All service keys that the reader recognizes. A test checks that docs/compose.md lists the same
 * keys.
 */
export const serviceKeys = {
  services: [...Object.keys(fields), ...Object.keys(refused)],
  deploy: Object.keys(deployFields),
}
