// Contains the checks that `stack deploy` runs before it changes anything:
// - Every object must be valid for the managers.
// - The external objects that services use must exist.
// - Ports and host names must be free.
// The plan (core/stack/deployment.ts) has the checks that depend on the stack's running services.

import { CodedError } from '../../../../core/base/error.ts'
import { findStackProblems } from '../../../../core/compose/check.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { startOrder } from '../../../../core/compose/depends-on.ts'
import { constraintsOf, eachNodeLabels } from '../../../../core/compose/each-node.ts'
import { type Finding, placeOf } from '../../../../core/compose/place.ts'
import { canPublishPorts } from '../../../../core/compose/service/namespaces.ts'
import { servicePorts } from '../../../../core/compose/service/ports.ts'
import { namespaceLabel } from '../../../../core/compose/stack-json.ts'
import { withStandIns } from '../../../../core/compose/stand-ins.ts'
import { parseScope } from '../../../../core/object/ingress-scope.ts'
import { addressesOverlap } from '../../../../core/object/service.ts'
import { scopedName } from '../../../../core/object/stack-names.ts'
import { areDisjoint, sharedPortAdvice } from '../../../../core/spec/serving-nodes.ts'
import type { ServiceJson } from '../../api-json.ts'
import type { CliIo } from '../../cli-io.ts'
import { type CommandContext, exitError } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import { type LoadedFiles, writeIgnored } from './compose-files.ts'
import { type Contents, readContents } from './secret-versions.ts'
import { uniqueFindings } from './source-file.ts'
import { findHostProblems, findTakenRoutes } from './stack-hosts.ts'
import { findMissingVolumes } from './stack-volumes.ts'

/**
 * Validates the stack without contacting a manager, and throws all problems as one error. Returns the
 * contents of the stack's files. `stack config --quiet`, `stack diff` and `stack deploy` all call
 * this function, so that they reject the same files.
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
  const conflicts = await findOwnConflicts(loaded)
  if (conflicts.length > 0) throw loaded.refuse(conflicts)
}

async function findOwnConflicts(loaded: LoadedFiles): Promise<readonly Finding[]> {
  return [...(await findTakenPorts(async () => [], loaded)), ...findTakenRoutes(loaded)]
}

/**
 * Checks files that are only printed, and may be a part of a project. Throws for a value that could
 * never be deployed. Warns about the problems that another file, a variable or another machine could
 * solve, such as a missing image or a missing secret file.
 */
export async function checkFragment(io: CliIo, loaded: LoadedFiles): Promise<void> {
  const { file, stack, hasUnsetVariable } = loaded
  writeIgnored(io, loaded)
  const unread: Finding[] = []
  const contents = await readContents(io, loaded, unread)
  // This text is valid as a secret, a config and a seccomp profile.
  const data = (key: string): string => contents.get(key) ?? btoa('{}')
  const isUnread = ({ place: [kind, key] }: Finding): boolean =>
    kind !== 'services' && unread.some(({ place }) => place[0] === kind && place[1] === key)
  const problemsOf = async (file: ComposeFile): Promise<readonly Finding[]> =>
    uniqueFindings([
      ...(await orThrown(() => [...findStackProblems({ stack, file, data })])),
      ...(await orThrown(() => {
        startOrder(file)
        return []
      })),
    ]).filter((problem) => !isUnread(problem))
  const problems = await problemsOf(file)
  const errors = (problems.length === 0 ? [] : await problemsOf(withStandIns(file))).filter(
    ({ place }) => !hasUnsetVariable(place),
  )
  if (errors.length > 0) {
    const remedy = 'To print the files with these values, pass --no-consistency.'
    throw exitError(`${loaded.refuse(errors).message}\n${remedy}`, 1)
  }
  if (problems.length === 0) writeOrder(io, loaded)
  const conflicts = await orThrown(() => findOwnConflicts(loaded))
  for (const warning of uniqueFindings([...unread, ...problems, ...conflicts])) {
    writeWarning(io, loaded.locate(warning))
  }
}

/** Returns the result of a check, or its error as a finding. */
async function orThrown(
  check: () => readonly Finding[] | Promise<readonly Finding[]>,
): Promise<readonly Finding[]> {
  try {
    return await check()
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return [{ place: placeOf(error) ?? [], message: error.message }]
  }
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

/** Throws if an external volume is missing, or a port or host name is taken. */
export async function checkCluster(
  context: CommandContext,
  { file, leftOut, refuse, stack }: LoadedFiles,
): Promise<void> {
  const taken = await findTakenPorts(() => context.api.get('/services'), { stack, file })
  const problems = [
    ...taken,
    ...(await findMissingVolumes(context, file)),
    ...(await findHostProblems(context, { stack, file, leftOut })),
  ]
  if (problems.length > 0) throw refuse(problems)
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
        scope: parseScope(spec?.Labels ?? {}, spec?.TaskTemplate?.Placement?.Constraints),
      })),
    )
  const byPort = Map.groupBy(used, ({ port }) => port)
  return wanted.flatMap(({ key, port, mode, address }) => {
    const name = scopedName(stack, key)
    const labels = { ...file.services[key]?.deploy?.labels, ...eachNodeLabels(file) }
    const scope = parseScope(labels, constraintsOf(file, key))
    const users = byPort.get(port) ?? []
    byPort.set(port, users)
    const other = users.find(
      (one) =>
        addressesOverlap(one.address, address) &&
        one.name !== name &&
        !areDisjoint(scope, one.scope) &&
        (one.mode !== 'host' || mode !== 'host'),
    )
    users.push({ port, mode, address, name, scope })
    if (other === undefined) return []
    const message = `services.${key}.ports: port ${port} is already in use by service ${other.name}${sharedPortAdvice(scope, other.scope)}`
    return [{ place: ['services', key, 'ports'], message }]
  })
}
