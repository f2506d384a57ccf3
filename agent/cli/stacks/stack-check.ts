// Contains the checks that `stack deploy` runs before it changes anything:
// - Every object must be valid for the managers.
// - The external objects that services use must exist.
// - Ports and host names must be free.
// - A deployed service must keep its mode, such as replicated or global.

import { hasCode } from '../../../core/base/error.ts'
import { findStackProblems } from '../../../core/compose/check.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { startOrder } from '../../../core/compose/depends-on.ts'
import type { Finding } from '../../../core/compose/place.ts'
import { canPublishPorts } from '../../../core/compose/service/namespaces.ts'
import { servicePorts } from '../../../core/compose/service/ports.ts'
import { modeName, type NamedId, stackNetworks } from '../../../core/compose/stack.ts'
import { namespaceLabel, scopedName } from '../../../core/compose/stack-json.ts'
import { addressesOverlap } from '../../../core/object/service.ts'
import type { NetworkJson, ServiceJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { type LoadedFiles, writeIgnored } from './compose-files.ts'
import { type Contents, findExternalObjects, readContents } from './secret-versions.ts'
import { findHostProblems, findTakenRoutes } from './stack-hosts.ts'
import { stackServices } from './stack-list.ts'
import { findMissingVolumes } from './stack-volumes.ts'
import { withUsedObjects } from './unused-objects.ts'

/**
 * Validates the stack without contacting a manager, and throws all problems as one error. Returns the
 * contents of the stack's files. `stack config`, `stack diff` and `stack deploy` all call this
 * function, so that they reject the same files.
 */
export async function checkStack(io: CliIo, loaded: LoadedFiles): Promise<Contents> {
  const { file, refuse, stack } = loaded
  writeIgnored(io, loaded)
  writeOrder(io, loaded)
  const contents = await readContents(io, loaded)
  const data = (key: string): string => contents.get(key) ?? ''
  const problems = [...findStackProblems({ stack, file, data })]
  if (problems.length > 0) throw refuse(problems)
  return contents
}

/**
 * Throws if two services of the stack request the same port or host name. A deployment finds these
 * conflicts in `checkCluster`, together with the conflicts with other stacks.
 */
export async function checkOwnConflicts(loaded: LoadedFiles): Promise<void> {
  const conflicts = [...(await findTakenPorts(async () => [], loaded)), ...findTakenRoutes(loaded)]
  if (conflicts.length > 0) throw loaded.refuse(conflicts)
}

/**
 * Warns about `depends_on` entries that are ignored. Throws if a dependency could never be
 * satisfied.
 */
function writeOrder(io: CliIo, { file, explain }: LoadedFiles): void {
  try {
    const { warning } = startOrder(file)
    if (warning !== '') writeWarning(io, warning)
  } catch (error) {
    throw explain(error)
  }
}

/** The external secrets and configs, by their keys in the Compose file. */
export interface ExternalObjects {
  readonly secrets: ReadonlyMap<string, NamedId>
  readonly configs: ReadonlyMap<string, NamedId>
}

/**
 * Checks the stack against the cluster and returns its external secrets and configs. Throws if an
 * object is missing or a port or host name is taken.
 */
export async function checkCluster(
  context: CommandContext,
  { file, leftOut, refuse, stack }: LoadedFiles,
): Promise<ExternalObjects> {
  for (const name of stackNetworks(stack, file).external) {
    if (!predefinedNetworks.includes(name)) await checkExternal(context, name)
  }
  const used = withUsedObjects(file)
  const secrets = await findExternalObjects(context, { file: used, kind: 'secret' })
  const configs = await findExternalObjects(context, { file: used, kind: 'config' })
  const taken = await findTakenPorts(() => context.api.get('/services'), { stack, file })
  const problems = [
    ...taken,
    ...(await findMissingVolumes(context, file)),
    ...(await findHostProblems(context, { stack, file, leftOut })),
    ...(await findModeChanges(context, { stack, file })),
  ]
  if (problems.length > 0) throw refuse(problems)
  return { secrets, configs }
}

/** The networks that exist on every engine, and therefore need no lookup. */
const predefinedNetworks = ['default', 'bridge', 'host', 'none']

async function checkExternal({ api }: CommandContext, name: string): Promise<void> {
  let scope = ''
  try {
    scope = (await api.get<NetworkJson>(`/networks/${encodeURIComponent(name)}`)).Scope ?? ''
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    throw exitError(
      `network "${name}" is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed: run "agent network create --driver overlay --attachable ${name}"`,
      1,
    )
  }
  if (scope === 'swarm') return
  throw exitError(
    `network "${name}" is declared as external, but it is not in the right scope: "${scope}" instead of "swarm". Replace it with an overlay network ("agent network create --driver overlay --attachable ${name}"), which containers outside the cluster can join too`,
    1,
  )
}

/**
 * Finds port conflicts. A port conflicts if a service outside the stack has published it, or if two
 * services in the file both request it. It is not a conflict if a port moves from one service of
 * the stack to another.
 */
async function findTakenPorts(
  deployedServices: () => Promise<readonly ServiceJson[]>,
  { stack, file }: { readonly stack: string; readonly file: ComposeFile },
): Promise<readonly Finding[]> {
  const wanted = Object.entries(file.services).flatMap(([key, service]) =>
    servicePorts(canPublishPorts(file, key) ? service : {}).flatMap(
      ({ PublishedPort, Protocol = 'tcp', PublishMode: mode = 'ingress', HostIp: address }) =>
        PublishedPort === undefined
          ? []
          : [{ key, port: `${PublishedPort}/${Protocol}`, mode, address }],
    ),
  )
  if (wanted.length === 0) return []
  const services = await deployedServices()
  const used = services
    .filter(({ Spec: spec }) => spec?.Labels?.[namespaceLabel] !== stack)
    .flatMap(({ Spec: spec, Endpoint: endpoint }) =>
      (endpoint?.Ports ?? []).map((port) => ({
        port: `${port.PublishedPort}/${port.Protocol ?? 'tcp'}`,
        mode: port.PublishMode ?? 'ingress',
        address: port.HostIp,
        name: spec?.Name ?? '',
      })),
    )
  return wanted.flatMap(({ key, port, mode, address }) => {
    const name = scopedName(stack, key)
    const other = used.find(
      (one) =>
        one.port === port &&
        addressesOverlap(one.address, address) &&
        one.name !== name &&
        (one.mode !== 'host' || mode !== 'host'),
    )
    used.push({ port, mode, address, name })
    if (other === undefined) return []
    const message = `services.${key}.ports: port ${port} is already in use by service ${other.name}`
    return [{ place: ['services', key, 'ports'], message }]
  })
}

/** Maps the API's mode names to those of Compose files. */
const modeNames: Readonly<Record<string, string>> = {
  Replicated: 'replicated',
  Global: 'global',
  ReplicatedJob: 'replicated-job',
  GlobalJob: 'global-job',
}

/**
 * Finds services that are already deployed in a different mode. An update cannot change the mode of
 * a service.
 */
async function findModeChanges(
  { api }: CommandContext,
  { stack, file }: { readonly stack: string; readonly file: ComposeFile },
): Promise<readonly Finding[]> {
  const services = await stackServices(api, stack)
  const modes = new Map(services.map(({ Spec: spec }) => [spec?.Name, spec?.Mode]))
  return Object.keys(file.services).flatMap((key) => {
    const name = scopedName(stack, key)
    const [field = ''] = Object.keys(modes.get(name) ?? {})
    const before = modeNames[field]
    const after = modeName(key, { file, hasReplicas: before === 'replicated' })
    if (before === undefined || before === after) return []
    const message = `services.${key}.deploy.mode: service mode change is not allowed (from ${before} to ${after}); remove the service first with "agent service rm ${name}"`
    return [{ place: ['services', key, 'deploy', 'mode'], message }]
  })
}
