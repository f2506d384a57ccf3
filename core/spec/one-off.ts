// Copies the spec of a service into a one-off job (core/object/one-off.ts). The copy reaches everything
// that the service reaches, but receives no traffic and has no schedules, copies or backups of its own.

import { defined } from '../base/defined.ts'
import { asId, type NodeId, type ServiceId, type TaskId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { dependsOnLabel } from '../object/dependency.ts'
import { pickLabels } from '../object/meta.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { nodeVariablesOf, withNodeVariables } from '../object/node-env.ts'
import { nodeSecretLabel } from '../object/node-secrets.ts'
import { oneOffLabel } from '../object/one-off.ts'
import type { ContainerSpec, Mount, ServiceSpec } from '../object/service.ts'
import { imageLabel } from '../object/stack.ts'
import { hostPathsLabel } from '../object/volume/volume.ts'
import { expandMounts } from '../template/expand.ts'
import { hasDefaultHostname } from './default-hostname.ts'
import { homeConstraint } from './project-home.ts'

export interface OneOffOptions {
  /** A few random characters for the job's name. */
  readonly suffix: string
  /** The ID of the copied service, or '' if it is not deployed. */
  readonly serviceId: string
  /** The replica whose volumes the job mounts, or 0 for a global service. */
  readonly slot: number
  /** The node of that replica. Without it, the scheduler finds the node of the data. */
  readonly nodeId?: string
  /** True if the task waits for the dependencies of the service. */
  readonly hasDependencies: boolean
  /** The settings that replace those of the service. `env` is appended. */
  readonly container: Partial<ContainerSpec>
}

/** The service labels that are copied. Any other label could route requests to the job. */
const copiedLabels = [
  namespaceLabel,
  ...['io.skep.stack.rules', 'io.skep.stack.edition', 'io.skep.stack.each-node'],
  ...['skep.devices', 'skep.device-cgroup-rules', 'skep.cdi-devices', 'skep.privileged'],
  ...['skep.namespaces', 'skep.network-of', 'skep.links', 'skep.domainname', 'skep.pull'],
  ...['skep.volume.pin', 'skep.volume.shared', 'skep.docker-socket'],
]

export function oneOffSpec(spec: ServiceSpec, options: OneOffOptions): ServiceSpec {
  const { nodeId, container: changes } = options
  const { container, resources, placement, networks } = spec.task
  const { hostname: _hostname, ...unnamed } = container
  const { constraints = [], platforms } = placement ?? {}
  const ending = `-run-${options.suffix}`
  const labels = [
    ...copiedLabels,
    ...(options.hasDependencies ? [dependsOnLabel] : []),
    // With this label, a database keeps its major version although its tag has moved.
    ...(changes.image === undefined ? [imageLabel] : []),
    // A job that has both a home and a constraint would hold the whole stack on that node.
    ...(nodeId === undefined ? [hostPathsLabel] : []),
  ]
  const given = new Set(changes.env?.map((entry) => entry.split('=', 1)[0]))
  const variables = nodeVariablesOf({ ...container.labels, ...spec.labels }).filter(
    ({ name }) => !given.has(name),
  )
  return {
    name: `${spec.name.slice(0, limits.nameCharactersMax - ending.length)}${ending}`,
    labels: {
      ...withNodeVariables(pickLabels(spec.labels, labels), variables),
      ...pickLabels({ ...container.labels, ...spec.labels }, [nodeSecretLabel]),
      [oneOffLabel]: spec.name,
    },
    mode: { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 },
    // The task has the default log driver, because the client reads the output from the log.
    task: {
      container: {
        ...(hasDefaultHostname(spec) ? unnamed : container),
        // As in Docker, another entrypoint also drops the arguments of the service.
        ...(changes.command !== undefined && { args: [] }),
        ...changes,
        labels: pickLabels(container.labels ?? {}, [namespaceLabel]),
        env: [...(container.env ?? []), ...(changes.env ?? [])],
        mounts: (container.mounts ?? []).map((mount) => mountOf(spec, mount, options)),
        health: { test: ['NONE'] },
      },
      // Reserved memory or CPU could keep the job from its node, or the service from restarting.
      resources: {
        ...resources,
        reservations: defined({ generic: resources?.reservations?.generic }),
      },
      restart: { condition: 'none' },
      placement: {
        constraints: nodeId === undefined ? constraints : [homeConstraint(nodeId)],
        ...defined({ platforms: changes.image === undefined ? platforms : undefined }),
      },
      networks: networks.map(({ target }) => ({ target })),
      forceUpdate: 0,
    },
  }
}

/** The node and the task are not known yet, so their templates expand to themselves. */
const unknownHost = {
  hostname: '{{.Node.Hostname}}',
  platform: { architecture: '{{.Node.Platform.Architecture}}', os: '{{.Node.Platform.OS}}' },
}

/** Returns the mount with the source that the replica uses, and without labels for backups. */
function mountOf(spec: ServiceSpec, mount: Mount, { serviceId, slot }: OneOffOptions): Mount {
  const { source = '', volume } = mount
  const task = {
    id: asId<TaskId>('{{.Task.ID}}'),
    nodeId: asId<NodeId>('{{.Node.ID}}'),
    serviceId: asId<ServiceId>(serviceId),
    serviceName: spec.name,
    serviceLabels: spec.labels,
    slot,
    spec: { ...spec.task, container: { image: '', mounts: [mount] } },
  }
  const [expanded] = /\{\{.*\.(Service|Slot)/.test(source) ? expandMounts(task, unknownHost) : []
  const labels = Object.entries(volume?.labels ?? {}).filter(([key]) => !key.startsWith('skep.'))
  return {
    ...mount,
    ...defined({ source: expanded?.source }),
    ...(volume && { volume: { ...volume, labels: Object.fromEntries(labels) } }),
  }
}
