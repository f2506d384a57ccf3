// Redacts tasks for managers that use autolock. Such a manager stores only redacted tasks on disk,
// because a thief could read the disk. While the manager is locked, it also receives only redacted
// tasks. A locked manager authenticates with a key from that disk, so a thief could impersonate it.
//
// Redaction uses an allow-list, so the environment, the command, registry credentials and any
// future fields are omitted.
//
//   task --redactTask--> non-confidential fields, and a placeholder secret for each omitted part
//
// No node ever has the placeholder secrets. A redacted task therefore waits like any task whose
// files are missing, and reports which parts it is waiting for. This also works on agents that
// predate redaction.

import { allowed, clear, clearKeys, dropped, hidden, type Rules } from '../base/allow-list.ts'
import { defined } from '../base/defined.ts'
import { asId, type SecretId } from '../base/id.ts'
import type { Mount, TaskSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'

/** Labels that Docker and the agent set and read themselves, except a command with its credentials. */
const ownLabels = /^(com\.docker|skep|io\.skep\.container)\.(?!backup\.command$)/
/** The agent's service labels, except those whose header values, URL or command may hold a credential. */
const ownServiceLabels =
  /^(com\.docker|skep)\.(?!(host\.(request-headers|forward-auth)|backup\.command)$)/
/** Log driver options that control how much log data is kept. */
const logSizes = /^(max-size|max-file|max-buffer-size|compress|mode)$/

const mount: Rules<Mount> = {
  type: clear,
  source: clear,
  target: clear,
  readOnly: clear,
  consistency: clear,
  bind: clear,
  image: clear,
  volume: {
    noCopy: clear,
    subpath: clear,
    labels: clearKeys(ownLabels, 'labels of volumes'),
    driver: { name: clear, options: clearKeys(/^$/, 'options of volumes') },
  },
  tmpfs: { sizeBytes: clear, mode: clear, options: hidden('options of mounts') },
}

const spec: Rules<TaskSpec> = {
  container: {
    image: clear,
    hostname: clear,
    dir: clear,
    user: clear,
    groups: clear,
    command: hidden('command'),
    args: hidden('command'),
    env: hidden('environment'),
    labels: clearKeys(ownLabels, 'labels of containers'),
    privileges: {
      credentialSpec: hidden('credential spec'),
      seLinux: clear,
      appArmor: clear,
      seccomp: clear,
      noNewPrivileges: clear,
    },
    tty: clear,
    openStdin: clear,
    readOnly: clear,
    mounts: mount,
    stopSignal: clear,
    stopGraceNs: clear,
    health: {
      test: hidden('health check'),
      intervalNs: clear,
      timeoutNs: clear,
      startPeriodNs: clear,
      startIntervalNs: clear,
      retries: clear,
    },
    hosts: clear,
    dns: clear,
    secrets: clear,
    configs: clear,
    isolation: clear,
    init: clear,
    sysctls: clear,
    capabilityAdd: clear,
    capabilityDrop: clear,
    ulimits: clear,
    oomScoreAdj: clear,
    shmBytes: clear,
  },
  resources: clear,
  restart: clear,
  placement: clear,
  networks: {
    target: clear,
    aliases: clear,
    driverOptions: clearKeys(/^com\.docker\.network\.endpoint\.macaddress$/, 'options of networks'),
  },
  logDriver: { name: clear, options: clearKeys(logSizes, 'log driver options') },
  forceUpdate: clear,
  runtime: clear,
}

const rules: Rules<Task> = {
  kind: clear,
  id: clear,
  version: clear,
  createdAtMs: clear,
  updatedAtMs: clear,
  serviceId: clear,
  serviceName: clear,
  serviceLabels: clearKeys(ownServiceLabels),
  slot: clear,
  nodeId: clear,
  spec,
  specVersion: clear,
  ports: clear,
  networks: clear,
  genericResources: clear,
  nodeEnv: hidden('environment'),
  nodeSecrets: dropped,
  volumes: clear,
  directories: clear,
  keepsImageVolumes: clear,
  hasClusterSocket: clear,
  healthyOn: clear,
  status: {
    state: clear,
    atMs: clear,
    message: clear,
    container: clear,
    runningSinceMs: clear,
    // The error message is removed because it might quote the container's command, which is
    // confidential.
    error: dropped,
    failedCheck: dropped,
    download: dropped,
    cause: clear,
    ports: clear,
    addresses: clear,
    endpoints: clear,
    listening: clear,
    portCheck: clear,
    storage: clear,
    hasBeenHealthy: clear,
  },
  hasPassedTrial: dropped,
  desiredState: clear,
  startAtMs: clear,
  isHeldBack: clear,
  hasYielded: dropped,
  restarts: clear,
  hold: clear,
  linger: clear,
  note: clear,
  jobIteration: clear,
  registryAuth: hidden('registry login'),
  imageId: clear,
  downloadFor: clear,
  hasClusterLogin: dropped,
}

const missingPart = asId<SecretId>('sealed')

/** Returns the task with all confidential fields removed. */
export function redactTask(task: Task): Task {
  if (isRedacted(task)) return task
  const { value, missing } = allowed(withoutClusterLogin(task), rules)
  const names = [...missing, ...(namesLabels(task) ? ['service labels'] : [])]
  if (names.length === 0) return value
  const { container } = value.spec
  const parts = names.map((secretName) => ({ secretId: missingPart, secretName }))
  const secrets = [...(container.secrets ?? []), ...parts]
  return { ...value, spec: { ...value.spec, container: { ...container, secrets } } }
}

/**
 * Removes cluster-wide registry credentials. The task does not wait for these credentials, because
 * its image may be public or already on the node.
 */
function withoutClusterLogin(task: Task): Task {
  if (task.hasClusterLogin !== true) return task
  const { registryAuth: _login, ...rest } = task
  return rest
}

/** Reports whether redaction removed something that the task needs to run. */
export function isRedacted({ spec: { container } }: Pick<Task, 'spec'>): boolean {
  return container.secrets?.some(({ secretId }) => secretId === missingPart) === true
}

/** Reports whether an ID is the placeholder for a redacted part rather than a real secret. */
export function isRedactedPart(id: string): boolean {
  return id === missingPart
}

/**
 * Restores the redacted parts of an assigned task from a complete local copy, if there is one.
 * Those parts never change during a task's life.
 */
export function withKnownParts(assigned: Task, known: Task | undefined): Task {
  if (!isRedacted(assigned) || known === undefined || isRedacted(known)) return assigned
  const { spec: whole, registryAuth, nodeEnv } = known
  // The managers change some of their own labels while a task runs.
  const serviceLabels = { ...known.serviceLabels, ...assigned.serviceLabels }
  return { ...assigned, spec: whole, serviceLabels, ...defined({ registryAuth, nodeEnv }) }
}

/**
 * Reports whether a template in the hostname or the mounts might refer to a service label that
 * redaction removes.
 */
function namesLabels({ spec: { container }, serviceLabels }: Task): boolean {
  const texts = JSON.stringify([container.hostname, container.mounts])
  const isAsked = /\{\{[^}]*Labels/.test(texts)
  return isAsked && Object.keys(serviceLabels).some((name) => !ownLabels.test(name))
}
