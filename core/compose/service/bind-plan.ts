// Rewrites the bind mounts of a file that follows Compose's rules, so that they work in a cluster.
//
// Under Compose, all paths are on one machine. Here, each group of services that share paths
// (bind-uses.ts) gets one node, its home (bind-home.ts), by a placement constraint. The home is the
// node that has the data, or else the manager that receives the deployment. The leader changes the
// home when the data moves (core/control/project-home.ts). In a new stack, the other services get the
// same home, without a constraint.
//
//   path of the node, such as /srv/data     mounted as written, and created if it is missing
//   path of the project, home has it        mounted in place
//   path of the project, missing or empty   created in the project, or below /var/lib/skep-projects
//   path of the project, home lacks it      sent as configs (sent-files.ts), or else rejected
//   the same, writable, in a new stack      copied once to /var/lib/skep-projects, and then kept
//
// Only a path that is missing at the time of the deployment may be created, and `skep.volume.pin`
// lets only the first task create it. An empty directory therefore never replaces files.

import { defined } from '../../base/defined.ts'
import { shellWord } from '../../base/shell-word.ts'
import { copiesLabel, wantsGroup } from '../../object/volume/storage-labels.ts'
import {
  cleanPath,
  isCreatablePath,
  isDockerSocket,
  isWithin,
} from '../../object/volume/task-storage.ts'
import { hostPathsLabel, pinLabel } from '../../object/volume/volume.ts'
import { type HostPathsRecord, homeConstraint, sent } from '../../spec/project-home.ts'
import type { ComposeFile, ComposeObject, ComposeService, ServiceVolume } from '../compose-file.ts'
import { isGlobalIn, runsOnEachNode } from '../each-node.ts'
import { type Finding, formatPlace } from '../place.ts'
import { overriddenVolumes } from '../service-mounts.ts'
import { isSelected, wholeFile } from '../whole-file.ts'
import {
  chooseHome,
  type DeliveryContext,
  type DeployedBinds,
  deliveriesOf,
  type Group,
  type HostNode,
  hasPath,
  type NodeCopy,
  nodeCopies,
  optionalDevices,
  type Placed,
  withHolder,
} from './bind-home.ts'
import {
  deliveryFindings,
  homesText,
  summaryOf,
  uncopiedWarnings,
  undeliveredWarnings,
  unspreadText,
} from './bind-texts.ts'
import {
  type BindUse,
  bridgingServices,
  hasContent,
  homeServices,
  isLocalFile,
  replicasOf,
  sharingGroups,
  storageLabelsOf,
} from './bind-uses.ts'
import { placeOnEachNode } from './each-node-binds.ts'
import { escapeBraces } from './literal-braces.ts'
import {
  initialFiles,
  type SentFile,
  type SentMount,
  sentDirectories,
  sentFiles,
} from './sent-files.ts'

export interface BindContext
  extends Omit<DeliveryContext, 'home' | 'hasCopies'>,
    Pick<SentMount, 'digest'> {
  readonly uses: readonly BindUse[]
  /** The paths to which services write that are not deployed now. A copy would miss their changes. */
  readonly idleWrites?: readonly string[]
  readonly nodes: readonly HostNode[]
  readonly deployed: ReadonlyMap<string, DeployedBinds>
  /** True if the project is a followed repository. */
  readonly isRepository: boolean
  /** False while a manager runs a release without `skep.volume.pin`. */
  readonly canPin: boolean
  /** False if the manager runs a release, which does not keep a stack together. */
  readonly hasStackHomes: boolean
  /** The paths at which a node may have the agent's socket: the client's own, then the default. */
  readonly agentSockets: readonly string[]
}

export interface BindPlan {
  readonly file: ComposeFile
  /** One line that names the node and location of each path, or an empty string. */
  readonly summary: string
  /** The paths to copy before the services change. */
  readonly copies: readonly NodeCopy[]
  /** The paths that need a warning if the node's files differ from those of the project. */
  readonly compared: readonly NodeCopy[]
  readonly warnings: readonly Finding[]
  readonly problems: readonly Finding[]
}

interface Notes {
  readonly warnings: Finding[]
  readonly problems: Finding[]
}

export function planBinds(file: ComposeFile, around: BindContext): BindPlan {
  const notes: Notes = { warnings: [], problems: [] }
  const { placed, homes, stackHomes, summary } = placeGroups(file, around, notes)
  const own = placed.filter(({ use }) => isSelected(file, use.key))
  for (const each of own) {
    const { warnings, problems } = deliveryFindings(each, around)
    notes.warnings.push(...warnings)
    notes.problems.push(...problems)
  }
  const byKey = Map.groupBy(placed, ({ use }) => use.key)
  const rewritten = Object.entries(file.services).map(([key, service]) => ({
    key,
    ...rewrite(
      service,
      {
        key,
        placed: byKey.get(key) ?? [],
        home: homes.get(key),
        stackHome: stackHomes.get(key),
        isProtected: storageLabelsOf(file, key).some(wantsGroup),
        notes,
      },
      around,
    ),
  }))
  for (const { key, files } of around.isRepository ? rewritten : []) {
    notes.warnings.push(...undeliveredWarnings(byKey.get(key) ?? [], files, around))
  }
  const files = rewritten.flatMap((each) => each.files)
  const objects = (kind: SentFile['kind']): Record<string, ComposeObject> | undefined => {
    const ofKind = files.filter((each) => each.kind === kind)
    const added = Object.fromEntries(
      ofKind.map(({ reference, object }) => [reference.source, object]),
    )
    return ofKind.length === 0 ? file[kind] : { ...file[kind], ...added }
  }
  const planned: ComposeFile = {
    ...file,
    services: Object.fromEntries(rewritten.map(({ key, service }) => [key, service])),
    ...defined({
      configs: objects('configs'),
      secrets: objects('secrets'),
      volumes: withDevices(file, placed),
    }),
  }
  // A node never replaces a path, so a directory must be copied before a path inside it is created.
  const copies = nodeCopies(placed, 'make').filter(
    ({ use: { key, path } }) =>
      isSelected(file, key) || own.some(({ use }) => isWithin(use.path, path)),
  )
  return { file: planned, summary, copies, compared: nodeCopies(own, 'compare'), ...notes }
}

/** Places each group that has a selected service as a deployment of the whole project would. */
function placeGroups(
  selection: ComposeFile,
  around: BindContext,
  { warnings }: Notes,
): {
  readonly placed: readonly Placed[]
  readonly homes: ReadonlyMap<string, HostNode>
  readonly stackHomes: ReadonlyMap<string, HostNode>
  readonly summary: string
} {
  const file = wholeFile(selection)
  const isShown = (key: string): boolean => isSelected(selection, key)
  const summarize = (all: readonly Placed[]): string =>
    summaryOf(all.filter((each) => isShown(each.use.key) && !isAsDeployed(each, around)))
  if (runsOnEachNode(file)) {
    const placed = placeOnEachNode(around)
    return { placed, homes: new Map(), stackHomes: new Map(), summary: summarize(placed) }
  }
  const usesOf = Map.groupBy(around.uses, ({ key }) => key)
  const allowedFor = (keys: readonly string[]): readonly HostNode[] =>
    keys.some((key) => isGlobalIn(file, key))
      ? []
      : around.nodes.filter(({ allowed }) => keys.every((key) => allowed.has(key)))
  const isWrittenLater = ({ path }: BindUse): boolean =>
    around.idleWrites?.some((each) => isWithin(each, path) || isWithin(path, each)) === true
  /** Only on several nodes is a copy better than the files themselves, whose edits take effect immediately. */
  const isSpread = (key: string): boolean =>
    replicasOf(file, key) > 1 &&
    allowedFor([key]).length > 1 &&
    !usesOf.get(key)?.some(isWrittenLater)
  const groups = sharingGroups(file, around.uses, isSpread).flatMap((keys) => {
    if (keys.length === 1 || allowedFor(keys).length > 0) return [keys]
    const text = `No node meets the constraints of all of ${keys.join(', ')}, so these services do not see each other's files in the paths that they share, unless the paths are on a network file system.`
    if (keys.some(isShown)) warnings.push(finding(keys[0] ?? '', undefined, text))
    return keys.map((key) => [key])
  })
  const homes = new Map<string, HostNode>()
  const bridging = new Set(bridgingServices(file))
  const together: string[] = []
  const groupOf = (keys: readonly string[]): Group => {
    const services = keys.flatMap((key) => file.services[key] ?? [])
    const volumes = services.flatMap((service) => service.volumes ?? [])
    // The hardware and the addresses of a machine matter more than its runtime.
    const usesMachine = services.some((each) => each.privileged || each.network_mode === 'host')
    return {
      keys,
      devices: optionalDevices(services),
      uses: keys.flatMap((key) => usesOf.get(key) ?? []),
      previous: new Set(keys.flatMap((key) => around.deployed.get(key)?.record.node ?? [])),
      needsDocker: !usesMachine && volumes.some(({ source = '' }) => isDockerSocket(source)),
    }
  }
  const unplaced = new Set(around.hasStackHomes ? homeServices(file) : [])
  const members = groups.filter((keys) => keys.every((key) => unplaced.has(key)))
  /** A deployed service keeps its node. Only the leader moves it. */
  const presentOf = (keys: readonly string[]): HostNode | undefined => {
    const { previous } = groupOf(keys)
    return (
      around.nodes.find(({ id }) => previous.has(id)) ??
      around.nodes.find(({ running }) => keys.some((key) => running.has(key)))
    )
  }
  const [common] = [...Map.groupBy(members.flat(), (key) => presentOf([key]))]
    .filter(([node]) => node !== undefined)
    .sort(([, a], [, b]) => b.length - a.length)
  const stackHome = common?.[0] ?? chooseHome(around.nodes, groupOf(members.flat()), around)
  const stackHomes = new Map<string, HostNode>()
  const placed = groups.flatMap((keys) => {
    if (!keys.some(isShown)) return []
    const isMember = members.includes(keys)
    const preferred = isMember ? (presentOf(keys) ?? stackHome)?.id : undefined
    const { uses, ...rest } = groupOf(keys)
    const home = chooseHome(allowedFor(keys), { ...rest, uses, preferred }, around)
    // A service that no node can run yet may start on whichever node gets its device.
    if (isMember && keys.every((key) => home?.suitable.has(key)))
      for (const key of keys.filter(isShown)) if (home !== undefined) stackHomes.set(key, home)
    const hasCopies = keys
      .flatMap((key) => storageLabelsOf(file, key))
      .some((labels) => Number(labels[copiesLabel]) > 1)
    const mustSpread = keys.every(isSpread) && uses.every(({ isWritable }) => !isWritable)
    const all = [...deliveriesOf(uses, { ...around, home, hasCopies, mustSpread })]
    const [held] = all.find(([, each]) => 'source' in each) ?? []
    const isBridged =
      keys.some((key) => bridging.has(key)) && keys.every((key) => home?.suitable.has(key))
    if (home !== undefined && (held !== undefined || isBridged)) {
      for (const key of keys) homes.set(key, home)
      const isNew = keys.some((key) => around.deployed.get(key)?.record.node !== home.id)
      if (held === undefined && isNew)
        together.push(`The volumes of ${keys.join(', ')} are kept on ${home.name}.`)
      if (held?.name !== undefined && mustSpread && isNew)
        warnings.push(finding(held.key, held.index, unspreadText(held, home, around)))
      if (held !== undefined && home.state !== '')
        warnings.push(finding(held.key, held.index, waitText(keys, held, home)))
    }
    const group = all.map(([use, delivery]) => {
      const isHeld =
        around.deployed.has(use.key) &&
        storageLabelsOf(file, use.key).every((labels) => labels[pinLabel] !== 'false')
      return withHolder({ use, delivery, home }, isHeld ? around.nodes : [])
    })
    if (hasCopies) warnings.push(...uncopiedWarnings(group))
    return group
  })
  const isChosen = [...stackHomes].some(([key, { id }]) =>
    around.deployed.has(key)
      ? around.deployed.get(key)?.record.node !== id
      : common?.[0]?.id !== id,
  )
  const texts = [
    isChosen ? homesText(stackHomes, stackHome, around) : '',
    summarize(placed),
    ...together,
  ]
  return { placed, homes, stackHomes, summary: texts.filter(Boolean).join(' ') }
}

/** Reports whether the path stays where an earlier deployment has put and announced it. */
function isAsDeployed({ use, delivery, home, holder }: Placed, { deployed }: BindContext): boolean {
  const { record, sources } = deployed.get(use.key) ?? {}
  if (record === undefined || holder !== undefined) return false
  if (delivery.type !== 'kept') return record.paths[use.name ?? ''] === sent
  const isThere = record.node === home?.id && home?.kinds.get(delivery.source) !== 'missing'
  return isThere && delivery.copy !== 'make' && sources?.has(delivery.source) === true
}

function waitText(keys: readonly string[], use: BindUse, { name, state }: HostNode): string {
  const remedy = ['drained', 'paused'].includes(state)
    ? `Run "agent node update --availability active ${shellWord(name)}"`
    : `Bring ${name} back`
  return `New tasks of ${keys.join(', ')} stay pending, because ${name} keeps ${use.name ?? use.path} and is ${state}. ${remedy}, or move the data to another node with "agent volume mv".`
}

function finding(key: string, index: number | undefined, text: string): Finding {
  const place = ['services', key, 'volumes', ...(index === undefined ? [] : [index])]
  return { place, message: `${formatPlace(place)}: ${text}` }
}

interface ServicePlan {
  readonly key: string
  readonly placed: readonly Placed[]
  /** The node to which the service's paths or volumes bind it. */
  readonly home: HostNode | undefined
  readonly stackHome: HostNode | undefined
  /** True if the service asks for copies or scheduled backups. */
  readonly isProtected: boolean
  readonly notes: Notes
}

function rewrite(
  service: ComposeService,
  plan: ServicePlan,
  around: BindContext,
): { readonly service: ComposeService; readonly files: readonly SentFile[] } {
  const { volumes: written = [] } = service
  const byIndex = new Map(plan.placed.map((each) => [each.use.index, each]))
  const targets = written.map(({ target = '' }) => cleanPath(target))
  const own = [...(service.configs ?? []), ...(service.secrets ?? [])].map(({ target }) => target)
  const overridden = overriddenVolumes(written)
  const copies = plan.placed.flatMap(
    ({ delivery }) => (delivery.type === 'kept' && delivery.initial) || [],
  )
  const files = [...new Map(copies.map((each) => [each.source, each])).values()].flatMap((each) =>
    initialFiles(each, around),
  )
  const pins: string[] = []
  const volumes = written.flatMap((volume, index): readonly ServiceVolume[] => {
    const { use, delivery } = byIndex.get(index) ?? {}
    if (overridden.has(index)) return []
    if (volume.type !== 'bind') return [volume]
    if (use === undefined) return [withoutHome(volume, index, plan, around)]
    const target = targets[index] ?? ''
    const held = (each: ServiceVolume): ServiceVolume => {
      const mount = withCreation(each, { use, plan }, around)
      const isData = use.isWritable && !isLocalFile(use) && use.local !== 'special'
      const isFile = plan.home?.kinds.get(each.source ?? '') === 'file'
      if (mount.bind?.create_host_path === true || (isData && !isFile)) pins.push(each.target ?? '')
      return mount
    }
    if (delivery?.type === 'kept') {
      const mount = held({ ...volume, source: delivery.source })
      // The scheduler must not wait for a path that the node creates from its initial files.
      return [
        delivery.initial ? { ...mount, bind: { ...mount.bind, create_host_path: true } } : mount,
      ]
    }
    if (delivery?.type !== 'sent') return [volume]
    // As under Compose, an inner mount hides the files of the directory around it.
    const inner = targets.filter((each) => each !== target && isWithin(each, target))
    const isVisible = (path = ''): boolean =>
      !own.includes(path) && !inner.some((each) => isWithin(path, each))
    const mount = { ...around, name: use.name ?? '', path: use.path, target }
    files.push(
      ...sentFiles(delivery.tree, mount).filter((each) => isVisible(each.reference.target)),
    )
    return sentDirectories(delivery.tree, { target, source: delivery.source })
      .filter((each) => isVisible(each.target))
      .map((each) => (each.type === 'bind' ? held(each) : each))
  })
  const references = (kind: SentFile['kind']) => [
    ...(service[kind] ?? []),
    ...files.filter((each) => each.kind === kind).map(({ reference }) => reference),
  ]
  const isPlaced = plan.placed.length > 0 || (plan.home ?? plan.stackHome) !== undefined
  const deploy = isPlaced ? { deploy: deployOf(service, { plan, pins }, around) } : {}
  const objects = { configs: references('configs'), secrets: references('secrets') }
  return { service: { ...service, volumes, ...deploy, ...objects }, files }
}

/** Allows the node to create a source that is missing now and that no task has used there. */
function withCreation(
  volume: ServiceVolume,
  { use, plan }: { readonly use: BindUse; readonly plan: ServicePlan },
  { deployed, nodes, isLocal, uses }: BindContext,
): ServiceVolume {
  const { source = '', bind } = volume
  const { key, home, isProtected, notes } = plan
  const before = deployed.get(key)?.sources.get(source)
  const isLost = home?.recorded.has(source) === true && home.kinds.get(source) === 'missing'
  if (isLost) {
    const remedy = isProtected
      ? 'Mount its disk, or run "agent status" to see how to use its copy or backup'
      : `Restore it or mount its disk. To start WITHOUT THE EXISTING DATA, run "agent node exec NODE mkdir -p ${shellWord(source)}" for ${home.name}`
    const text = `Tasks have used ${source} on ${home.name}, but it is gone, so new tasks stay pending. ${remedy}.`
    notes.warnings.push(finding(key, use.index, text))
  }
  const isKnownFile =
    nodes.some(({ kinds }) => kinds.get(source) === 'file') ||
    ((isLocal || use.name !== undefined) && (isLocalFile(use) || use.local === 'special'))
  // A created directory is pinned. Files that the project supplies must not count as protected data,
  // or a new checkout would make the task wait.
  const isSupplied =
    isProtected &&
    !use.isWritable &&
    use.name !== undefined &&
    hasContent(use) &&
    !uses.some((each) => each.isWritable && isWithin(use.path, each.path))
  // A source that the service already mounts keeps its setting, because a change replaces the tasks.
  const isCreated =
    bind?.create_host_path !== false &&
    !isLost &&
    !isKnownFile &&
    !isSupplied &&
    (use.name === undefined ? isCreatablePath(source) : !/\.sock(et)?$/.test(source)) &&
    (before ?? !hasPath(home, source))
  return { ...volume, bind: { ...bind, create_host_path: isCreated } }
}

/** Returns a mount that holds the task on no node, such as a system path. */
function withoutHome(
  volume: ServiceVolume,
  index: number,
  { key, stackHome, home = stackHome, notes }: ServicePlan,
  { nodes, agentSockets }: BindContext,
): ServiceVolume {
  const { source = '', bind } = volume
  if (!isDockerSocket(source)) {
    const isCreated = bind?.create_host_path !== false && isCreatablePath(source)
    return { ...volume, bind: { ...bind, create_host_path: isCreated } }
  }
  const plain = { ...volume, bind: { ...bind, create_host_path: false } }
  const hosts = home === undefined ? nodes.filter(({ allowed }) => allowed.has(key)) : [home]
  if (hosts.length === 0 || hosts.some((node) => node.hasDocker || hasPath(node, source))) {
    return plain
  }
  // The client is connected to its own socket, so that path needs no confirmation by the probe.
  const isOwn = ({ isSelf, kinds }: HostNode, path: string): boolean =>
    isSelf && path === agentSockets[0] && kinds.get(path) !== 'missing'
  const socket =
    agentSockets.find((path) => hosts.some((node) => hasPath(node, path) || isOwn(node, path))) ??
    agentSockets.findLast((path) => hosts.some(({ kinds }) => kinds.get(path) !== 'missing'))
  if (socket === undefined) {
    const text = `no node that can run ${key} has Docker: write the path of the agent's socket (the agent's --socket option) instead of ${source}, or add a node with Docker`
    notes.problems.push(finding(key, index, text))
    return plain
  }
  // Either socket gives root access to the node, so the container gains no privilege.
  const text = `No node that can run ${key} has Docker, so the agent's socket ${socket} is mounted instead of ${source}. It serves Docker's API, and on a manager it gives control of the cluster.`
  notes.warnings.push(finding(key, index, text))
  return { ...plain, source: socket }
}

function deployOf(
  { deploy = {} }: ComposeService,
  { plan, pins }: { readonly plan: ServicePlan; readonly pins: readonly string[] },
  { canPin }: BindContext,
): NonNullable<ComposeService['deploy']> {
  const { home, stackHome, placed } = plan
  const paths = placed.flatMap(({ use: { name }, delivery }) =>
    name === undefined ? [] : [[name, delivery.type === 'kept' ? delivery.source : sent] as const],
  )
  const record: HostPathsRecord = {
    ...defined({ node: (home ?? stackHome)?.id }),
    ...(stackHome && { isStackHome: true }),
    paths: Object.fromEntries(paths),
  }
  const pin = pins.some((each) => each.includes(',')) ? 'true' : pins.map(cleanPath).join(',')
  const labels = {
    ...(canPin && pin !== '' ? { [pinLabel]: escapeBraces(pin) } : {}),
    ...deploy.labels,
    [hostPathsLabel]: JSON.stringify(record),
  }
  if (home === undefined) return { ...deploy, labels }
  const constraints = [...(deploy.placement?.constraints ?? []), homeConstraint(home.id)]
  return { ...deploy, labels, placement: { ...deploy.placement, constraints } }
}

/** Returns the file's volumes, with an absolute path for each relative `device`. */
function withDevices({ volumes }: ComposeFile, placed: readonly Placed[]): ComposeFile['volumes'] {
  const changed = placed.flatMap(({ use: { volume: mount }, delivery }) => {
    const volume = mount.type === 'volume' ? volumes?.[mount.source ?? ''] : undefined
    if (volume === undefined || delivery.type !== 'kept') return []
    const options = { ...volume.driver_opts, device: delivery.source }
    return [[mount.source, { ...volume, driver_opts: options }] as const]
  })
  return volumes && { ...volumes, ...Object.fromEntries(changed) }
}
