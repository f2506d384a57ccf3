// Gathers what core/compose/service/bind-plan.ts needs to know about the project's files, the nodes
// and the deployed services, and applies the plan to a stack that follows Compose's rules.

import { present } from '../../../../core/base/assert.ts'
import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { checkService, findStackProblems, trialService } from '../../../../core/compose/check.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { runsOnEachNode } from '../../../../core/compose/each-node.ts'
import { absolutePath } from '../../../../core/compose/resolve.ts'
import {
  type DeployedBinds,
  type HostNode,
  optionalDevices,
  possibleSources,
} from '../../../../core/compose/service/bind-home.ts'
import { type BindContext, planBinds } from '../../../../core/compose/service/bind-plan.ts'
import {
  type BindUse,
  bindUses,
  bridgingServices,
  hasContent,
  homeServices,
  sharingGroups,
} from '../../../../core/compose/service/bind-uses.ts'
import type { LocalTree } from '../../../../core/compose/service/sent-files.ts'
import { stackNetworks } from '../../../../core/compose/stack.ts'
import { isSelected, wholeFile } from '../../../../core/compose/whole-file.ts'
import { toWindows, windowsRootOf } from '../../../../core/compose/windows-paths.ts'
import { lanDriver } from '../../../../core/object/lan.ts'
import type { PathKind } from '../../../../core/object/node.ts'
import { isOnEachNode } from '../../../../core/object/node-scope.ts'
import { scopedName } from '../../../../core/object/stack-names.ts'
import { isCreatablePath, isDockerSocket } from '../../../../core/object/volume/task-storage.ts'
import { hostPathsLabel } from '../../../../core/object/volume/volume.ts'
import { liftable } from '../../../../core/spec/lifted-labels.ts'
import { parseHostPaths } from '../../../../core/spec/project-home.ts'
import { eachNodeChangeText } from '../../../../core/spec/validate-service.ts'
import { defaultSocket } from '../../../base/daemon-flags.ts'
import type { InfoJson, ServiceJson } from '../../api-json.ts'
import type { LocalFiles } from '../../cli-io.ts'
import type { CommandContext } from '../../command.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import { stackServices } from '../stack-list.ts'
import type { LoadedFiles } from './compose-files.ts'
import { findCopyProblems, findDifferences } from './copied-files.ts'
import { checkContents } from './file-checks.ts'
import { withRemounts } from './replaced-mounts.ts'
import { type Contents, findObjects, readContents } from './secret-versions.ts'
import { inBatches, type TrialService } from './stack-placement.ts'
import { versionDigest } from './version-digest.ts'

/**
 * Returns the stack with bind mounts that work on the cluster's nodes, and prints what is kept where.
 * Throws if a path of the project can be neither reached nor sent. Nothing is changed.
 */
export async function withPlannedBinds(
  context: CommandContext,
  loaded: LoadedFiles,
  contents: Contents,
): Promise<{ readonly loaded: LoadedFiles; readonly contents: Contents }> {
  const { api, io } = context
  const { stack, file, refuse, projectPaths } = loaded
  const whole = wholeFile(file)
  const volumes = Object.values(whole.services).flatMap((service) => service.volumes ?? [])
  const hasPaths = projectPaths.devices.size > 0 || volumes.some(({ type }) => type === 'bind')
  const isPlanned = hasPaths || bridgingServices(whole).length + homeServices(whole).length > 0
  if (file.rules !== 'compose' || !isPlanned) {
    refuseWindowsSources(loaded)
    checkContents(io, file, contents)
    return { loaded, contents }
  }
  const { uses, readTree, isRepository } = await examineMounts(await io.localFiles(), loaded)
  const services = await stackServices(api, stack)
  // The plan would refuse this too, but only after advice that overwrites the files of one node.
  if (!runsOnEachNode(file) && services.some(({ Spec }) => isOnEachNode(Spec?.Labels ?? {})))
    throw new CodedError('invalid-argument', eachNodeChangeText(stack, false))
  const deployed = deployedBinds(loaded, services)
  const records = [...deployed.values()].flatMap(({ record }) => Object.entries(record.paths))
  const known = { stack, remembered: new Map(records) }
  const sockets = volumes.map(({ source = '' }) => source).filter(isDockerSocket)
  const ownSocket = /^(?:unix:\/\/|ssh:\/\/[^/]*)(\/.*)$/.exec(api.host)?.[1]
  const agentSockets = [ownSocket ?? defaultSocket, defaultSocket]
  const paths = [
    projectPaths.directory,
    ...optionalDevices(Object.values(whole.services)),
    ...uses.flatMap((use) => possibleSources(use, known)),
    ...(sockets.length === 0 ? [] : [...sockets, ...agentSockets]),
  ]
  const lans = stackNetworks(stack, file).own.flatMap(({ body }) =>
    body['Driver'] === lanDriver ? [body] : [],
  )
  const found = await findNodes(context, trialServices(loaded, contents), { paths, lans })
  const nodes = found.nodes.map((node) => (isRepository ? { ...node, takesFiles: false } : node))
  const isLocal =
    !isRepository &&
    io.isClient !== true &&
    api.host.startsWith('unix://') &&
    seesProject(nodes, uses, projectPaths.directory)
  const plan = planBinds(file, {
    ...known,
    ...found,
    nodes,
    isCopying: file.edition === 2,
    uses,
    idleWrites: loaded.idleWrites,
    deployed,
    agentSockets,
    readTree,
    isLocal,
    isRepository,
    digest: (name) => versionDigest('config', { name, data: Buffer.from(name) }),
  })
  const refusals = [...plan.problems, ...(await findCopyProblems(io, stack, plan.copies))]
  if (refusals.length > 0) throw refuse(refusals)
  refuseWindowsSources({ ...loaded, file: plan.file })
  if (plan.summary !== '') writeLine(io.stderr, plan.summary)
  const differences = await findDifferences(context, stack, plan.compared)
  for (const warning of [...plan.warnings, ...differences])
    writeWarning(io, refuse([warning]).message)
  const nodeId = isLocal ? nodes.find(({ isSelf }) => isSelf)?.id : undefined
  const planned = {
    ...loaded,
    copies: plan.copies,
    ...(await withRemounts(context, plan.file, { stack, services, uses, nodeId })),
  }
  const all = await readContents(io, planned)
  // Only the plan shows whether a service that asks for copies or backups has a pinned directory.
  const problems = [
    ...findStackProblems({ stack, file: plan.file, data: (key) => all.get(key) ?? '' }),
  ].filter(({ place }) => place.at(-1) === 'labels')
  if (problems.length > 0) throw refuse(problems)
  checkContents(io, plan.file, all)
  await warnOfFormerConfigs(context, file, plan.file)
  return { loaded: planned, contents: all }
}

/** Throws if a service would mount a path of a client on Windows, which no node can have. */
function refuseWindowsSources({ file, refuse }: LoadedFiles): void {
  const remedy =
    file.rules === 'compose'
      ? 'use a named volume, or a path on the Linux nodes'
      : 'deploy with "--rules compose" to send the files, or use a path on the Linux nodes'
  const problems = Object.entries(file.services).flatMap(([key, { volumes = [] }]) =>
    volumes.flatMap(({ type, source = '' }, index) => {
      const path =
        type === 'bind' ? source : (file.volumes?.[source]?.driver_opts?.['device'] ?? '')
      if (windowsRootOf(path) === '') return []
      const message = `service ${key} mounts ${toWindows(path)}, which only this machine has: ${remedy}`
      return [{ place: ['services', key, 'volumes', index], message }]
    }),
  )
  if (problems.length > 0) throw refuse(problems)
}

/** Reads ahead whatever the plan may ask for, because a repository's files need a download. */
async function examineMounts(
  { kindAt, readTree, isRepository }: LocalFiles,
  { file, projectPaths }: LoadedFiles,
): Promise<Pick<BindContext, 'uses' | 'readTree' | 'isRepository'>> {
  const uses = await Promise.all(
    bindUses(wholeFile(file), projectPaths).map(async (use) => ({
      ...use,
      local: await kindAt(use.path),
    })),
  )
  const trees = new Map<string, LocalTree | string>()
  const unrelated = new Set(
    (runsOnEachNode(file) ? [] : sharingGroups(wholeFile(file), uses))
      .filter((keys) => !keys.some((key) => isSelected(file, key)))
      .flat(),
  )
  for (const { key, name, path } of uses.filter(
    (use) => hasContent(use) || use.local === 'empty',
  )) {
    if (unrelated.has(key)) continue
    if (name !== undefined && !trees.has(path)) trees.set(path, await readTree(path))
  }
  return { uses, isRepository, readTree: (path) => present(trees.get(path), `the tree ${path}`) }
}

/** Names the configs that still hold a mounted file which is now sent as a secret. */
async function warnOfFormerConfigs(
  context: CommandContext,
  written: ComposeFile,
  { secrets = {} }: ComposeFile,
): Promise<void> {
  const names = Object.entries(secrets).flatMap(([key, { name = key }]) =>
    written.secrets?.[key] === undefined ? [name] : [],
  )
  const configs = (await findObjects(context, 'config', names)).map(({ Spec }) => Spec?.Name)
  if (configs.length === 0) return
  writeWarning(
    context.io,
    `An earlier deployment stored private files as configs, which a key with the role read can print. After this deployment, run "agent config rm ${configs.join(' ')}", and replace the credentials in these files.`,
  )
}

/** A forwarded socket, or a command in a container, reaches a manager that has other files. */
function seesProject(
  nodes: readonly HostNode[],
  uses: readonly BindUse[],
  directory: string,
): boolean {
  const kinds = nodes.find(({ isSelf }) => isSelf)?.kinds
  const own = uses.filter(({ name, local }) => name !== undefined && local !== 'missing')
  return [directory, ...own.map(({ path }) => path)].every((path) => kinds?.get(path) !== 'missing')
}

function deployedBinds(
  { stack, file, leftOut }: LoadedFiles,
  services: readonly ServiceJson[],
): ReadonlyMap<string, DeployedBinds> {
  const all = [...Object.keys(file.services), ...leftOut]
  const keys = new Map(all.map((key) => [scopedName(stack, key), key]))
  const entries = services.map(({ Spec: spec }): [string, DeployedBinds] => {
    const { Mounts, Configs, Secrets } = spec?.TaskTemplate?.ContainerSpec ?? {}
    const sources = (Mounts ?? []).map(
      ({ Source = '', BindOptions }) => [Source, BindOptions?.CreateMountpoint === true] as const,
    )
    const fileTargets = [...(Configs ?? []), ...(Secrets ?? [])].flatMap(
      ({ File }) => File?.Name ?? [],
    )
    const record = parseHostPaths(spec?.Labels?.[hostPathsLabel])
    // A service that was renamed in the file still knows where the project's data is.
    const key = keys.get(spec?.Name ?? '') ?? `/${spec?.Name}`
    return [key, { record, sources: new Map(sources), fileTargets }]
  })
  return new Map(entries)
}

/** Returns the specs for the choice of the nodes. An invalid service that is not selected fits any node. */
export function trialServices(
  { stack, file }: LoadedFiles,
  contents: Contents,
): readonly TrialService[] {
  // The seccomp profiles of unselected services have not been read.
  const data = (key: string): string => contents.get(key) ?? btoa('{}')
  const own = { stack, data, file: trialFile(file) }
  const whole = { stack, data, file: trialFile(wholeFile(file)) }
  return Object.keys(whole.file.services).map((key) => {
    if (isSelected(file, key)) return { key, spec: trialService(key, own) }
    const [problem] = checkService(key, whole)
    const plain = { version: file.version, services: { [key]: { image: 'scratch' } } }
    return { key, spec: trialService(key, problem ? { stack, data, file: plain } : whole) }
  })
}

/** Removes the bind mounts that the plan can provide on any node, and the labels that need them. */
function trialFile(file: ComposeFile): ComposeFile {
  const services = Object.entries(file.services).map(([key, service]) => {
    const volumes = (service.volumes ?? []).filter(
      ({ type, source = '' }) =>
        type !== 'bind' || !(isCreatablePath(absolutePath('/', source)) || isDockerSocket(source)),
    )
    const labels = Object.fromEntries(
      Object.entries(service.deploy?.labels ?? {}).filter(
        ([label]) => !liftable.container.includes(label),
      ),
    )
    return [key, { ...service, volumes, deploy: { ...service.deploy, labels } }] as const
  })
  return { ...file, services: Object.fromEntries(services) }
}

interface FoundJson {
  readonly CanPin: boolean
  readonly HasStackHomes?: boolean
  readonly Nodes: readonly {
    readonly ID: string
    readonly Name: string
    readonly Self: boolean
    readonly Docker: boolean
    readonly MayNeedLabels?: boolean
    readonly TakesFiles?: boolean
    readonly State: string
    readonly Paths: readonly { readonly Path: string; readonly Kind: PathKind }[]
    readonly Pinned: readonly string[]
    readonly Running: readonly number[]
    readonly Allowed: readonly number[]
    readonly Suitable: readonly number[]
  }[]
}

interface NodeNeeds {
  readonly paths: readonly string[]
  /** The requests that will create the stack's macvlan networks. */
  readonly lans: readonly object[]
}

type FoundNodes = Pick<BindContext, 'nodes' | 'canPin' | 'hasStackHomes'>

export async function findNodes(
  context: CommandContext,
  services: readonly TrialService[],
  needs: NodeNeeds,
): Promise<FoundNodes> {
  const nodes = new Map<string, HostNode>()
  let [canPin, hasStackHomes] = [true, true]
  for (const batch of inBatches(services)) {
    const found = await askForNodes(context, batch, needs)
    canPin &&= found.canPin
    hasStackHomes &&= found.hasStackHomes
    for (const node of found.nodes) {
      const earlier = nodes.get(node.id) ?? node
      nodes.set(node.id, {
        ...node,
        running: new Set([...earlier.running, ...node.running]),
        allowed: new Set([...earlier.allowed, ...node.allowed]),
        suitable: new Set([...earlier.suitable, ...node.suitable]),
      })
    }
  }
  return { nodes: [...nodes.values()], canPin, hasStackHomes }
}

async function askForNodes(
  { api }: CommandContext,
  services: readonly TrialService[],
  { paths, lans }: NodeNeeds,
): Promise<FoundNodes> {
  const keys = services.map(({ key }) => key)
  const body = {
    Services: services.map(({ spec }) => spec),
    Paths: [...new Set(paths)],
    Networks: lans,
  }
  const {
    CanPin,
    HasStackHomes = false,
    Nodes,
  } = await api
    .post<FoundJson>('/skep/paths/find', { body })
    .catch(async (error: unknown): Promise<FoundJson> => {
      if (!hasCode(error, 'not-found') && !hasCode(error, 'not-supported')) throw error
      // A released agent does not have this route, so its own node keeps all paths.
      const { Name = '', Swarm } = await api.get<InfoJson>('/info')
      const all = [...keys.keys()]
      const own = { ID: Swarm?.NodeID ?? '', Name, Self: true, Docker: true, State: '' }
      const Nodes = [{ ...own, Paths: [], Pinned: [], Running: [], Allowed: all, Suitable: all }]
      return { CanPin: false, Nodes }
    })
  const keysAt = (indexes: readonly number[]) => new Set(indexes.map((at) => keys[at] ?? ''))
  const nodes = Nodes.map((node) => ({
    id: node.ID,
    name: node.Name,
    isSelf: node.Self,
    hasDocker: node.Docker,
    mayNeedLabels: node.MayNeedLabels ?? node.Docker,
    takesFiles: node.TakesFiles === true,
    state: node.State,
    kinds: new Map(node.Paths.map(({ Path, Kind }) => [Path, Kind])),
    recorded: new Set(node.Pinned),
    running: keysAt(node.Running),
    allowed: keysAt(node.Allowed),
    suitable: keysAt(node.Suitable),
  }))
  return { nodes, canPin: CanPin, hasStackHomes: HasStackHomes }
}
