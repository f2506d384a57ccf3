// Lists the service options that this build does not support. A spec that uses such an option is
// never silently accepted. It is rejected with an error that names the flag and the field. When you
// implement an option, delete its row.

import { CodedError } from '../base/error.ts'
import type { ServiceSpec } from '../object/service.ts'

interface Row {
  /** The `service create` flag that sets the option. */
  readonly flag: string
  /** The option's path in the spec's JSON. */
  readonly field: string
  /** The reason and the suggested alternative. */
  readonly sentence: string
  readonly isAsked: (spec: ServiceSpec) => boolean
}

const rows: readonly Row[] = [
  {
    flag: '--credential-spec',
    field: 'TaskTemplate.ContainerSpec.Privileges.CredentialSpec',
    sentence: 'credential specs are only for Windows containers; remove the option',
    isAsked: (spec) => spec.task.container.privileges?.credentialSpec !== undefined,
  },
  {
    flag: '--mount type=npipe',
    field: 'TaskTemplate.ContainerSpec.Mounts.Type',
    sentence: 'named pipes are for Windows containers; use type=bind, volume or tmpfs',
    isAsked: (spec) => hasMount(spec, 'npipe'),
  },
  {
    flag: '--mount type=cluster',
    field: 'TaskTemplate.ContainerSpec.Mounts.Type',
    sentence:
      'cluster volumes are not available in this version of the agent; use type=bind, volume or tmpfs',
    isAsked: (spec) => hasMount(spec, 'cluster'),
  },
  {
    flag: '--mount type=image',
    field: 'TaskTemplate.ContainerSpec.Mounts.Type',
    sentence:
      'image mounts are not available in this version of the agent; use type=bind, volume or tmpfs',
    isAsked: (spec) => hasMount(spec, 'image'),
  },
  {
    flag: '--isolation',
    field: 'TaskTemplate.ContainerSpec.Isolation',
    sentence: 'isolation is only for Windows containers; remove the option',
    isAsked: ({ task }) => (task.container.isolation ?? 'default') !== 'default',
  },
  {
    flag: '--publish protocol=sctp',
    field: 'EndpointSpec.Ports.Protocol',
    sentence:
      'SCTP is not available in ingress mode in this version of the agent; use mode=host or another protocol',
    isAsked: (spec) =>
      (spec.endpoint?.ports ?? []).some(
        ({ protocol, publishMode }) => protocol === 'sctp' && publishMode === 'ingress',
      ),
  },
]

/**
 * Throws `not-supported` for the first unsupported option, and lists all of them in
 * `detail.problems`.
 */
export function checkSupported(spec: ServiceSpec): void {
  const asked = rows.filter((row) => row.isAsked(spec))
  const [first] = asked
  if (first === undefined) return
  throw new CodedError('not-supported', `${first.flag}: ${first.sentence}`, {
    detail: {
      path: `Spec.${first.field}`,
      problems: asked.map((row) => `Spec.${row.field}: ${row.sentence}`),
    },
  })
}

/**
 * Returns the error for a plugin service. Such a spec has no container, so it is rejected during
 * parsing.
 */
export function refusePlugin(): CodedError {
  return new CodedError(
    'not-supported',
    'Runtime "plugin": engine plugins as services are not available in this version of the agent; install the plugin on each node',
    { detail: { path: 'Spec.TaskTemplate.Runtime' } },
  )
}

function hasMount(spec: ServiceSpec, type: string): boolean {
  return (spec.task.container.mounts ?? []).some((mount) => mount.type === type)
}
