// Clear task: what of a task a manager that locks may have on its disk, where any thief reads it, and what a
// locked one is sent, since the key that it then comes with lies on that disk too. It is an allow-list: the
// environment, the command, registry logins and whatever comes to be a field tomorrow are not among it.
//
//   task --clearTask--> what may lie open, and a reference to a secret for each thing that is missing
//
// No node ever has those secrets. So who is given such a task waits with it as with any other that lacks its
// files, and says for what; agents that know nothing of this do so too.

import { allowed, clear, clearKeys, dropped, hidden, type Rules } from '../base/allow-list.ts'
import { asId, type SecretId } from '../base/id.ts'
import type { Mount, TaskSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'

/** Labels that Docker and the agent itself read, and give their own values. */
const ownLabels = /^(com\.docker|skep)\./
/** Options of log drivers that say how much is kept. */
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
    driverOptions: clearKeys(/^$/, 'options of networks'),
  },
  logDriver: { name: clear, options: clearKeys(logSizes, 'options of the log driver') },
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
  serviceLabels: clearKeys(ownLabels),
  slot: clear,
  nodeId: clear,
  spec,
  specVersion: clear,
  ports: clear,
  networks: clear,
  genericResources: clear,
  volumes: clear,
  status: {
    state: clear,
    atMs: clear,
    message: clear,
    container: clear,
    runningSinceMs: clear,
    // It may quote a command.
    error: dropped,
    ports: clear,
    addresses: clear,
    endpoints: clear,
    listening: clear,
  },
  desiredState: clear,
  startAtMs: clear,
  isHeldBack: clear,
  restarts: clear,
  hold: clear,
  jobIteration: clear,
  registryAuth: hidden('registry login'),
  imageId: clear,
  hasClusterLogin: dropped,
}

const missingPart = asId<SecretId>('sealed')

/** The task as it may lie open. */
export function clearTask(task: Task): Task {
  if (isCut(task)) return task
  const { value, missing } = allowed(withoutClusterLogin(task), rules)
  const names = [...missing, ...(namesLabels(task) ? ['labels of the service'] : [])]
  if (names.length === 0) return value
  const { container } = value.spec
  const parts = names.map((secretName) => ({ secretId: missingPart, secretName }))
  const secrets = [...(container.secrets ?? []), ...parts]
  return { ...value, spec: { ...value.spec, container: { ...container, secrets } } }
}

/** Any image may be public, or here: no task waits for the login that all have. */
function withoutClusterLogin(task: Task): Task {
  if (task.hasClusterLogin !== true) return task
  const { registryAuth: _login, ...rest } = task
  return rest
}

/** True for a task that lacks something that it needs to run. */
export function isCut({ spec: { container } }: Pick<Task, 'spec'>): boolean {
  return container.secrets?.some(({ secretId }) => secretId === missingPart) === true
}

/** True for the reference to something that is missing: no secret, whatever it is called. */
export function isMissingPart(id: string): boolean {
  return id === missingPart
}

/** The task as assigned, with those parts that were left out and are known here. They never change. */
export function withKnownParts(assigned: Task, known: Task | undefined): Task {
  if (!isCut(assigned) || known === undefined || isCut(known)) return assigned
  const { spec: whole, serviceLabels, registryAuth } = known
  const login = registryAuth === undefined ? {} : { registryAuth }
  return { ...assigned, spec: whole, serviceLabels, ...login }
}

/** Templates that fill them in stand in what is clear, too. */
function namesLabels({ spec: { container }, serviceLabels }: Task): boolean {
  const texts = JSON.stringify([container.hostname, container.mounts])
  const isAsked = /\{\{[^}]*Labels/.test(texts)
  return isAsked && Object.keys(serviceLabels).some((name) => !ownLabels.test(name))
}
