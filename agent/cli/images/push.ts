// Implements `image push`, which copies a local image to the cluster without a registry.
//
//   local engine or archive --> layers that the node lacks --> node of --host --> other nodes, on demand
//
// The command needs only the Docker API, so it also works with plain Docker. The archive
// that is sent omits the base layers that the node already has.
//
// A large image is sent in parts, so that an interrupted push can resume. Each part is loaded as a
// temporary, unnamed image that contains all layers sent so far. The temporary images are removed
// at the end. Docker's containerd image store accepts only complete archives, so a node with that
// store always receives the whole image. An agent also keeps the beginning of an interrupted
// archive (agent/api/proxy/pushes.ts), so that a push can resume within a layer.

import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { formatImage, imageFault, parseImage, splitReference } from '../../../core/spec/image.ts'
import { createRateMeter, formatTransfer } from '../../../core/status/transfer-progress.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { findUnpackFailure, isContainerdStore } from '../../base/containerd-store.ts'
import { ApiClient, formatFilters } from '../api.ts'
import type { ImageJson } from '../api-json.ts'
import type { ArchivedImage, ArchivedLayer, CliIo, ImageArchives, OpenedImages } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { hostDefault } from '../daemon-host.ts'
import { writeLine } from '../messages.ts'
import { type ProgressWriter, progressWriter } from '../output/progress-lines.ts'
import { truncateId } from '../output/table.ts'
import { findDockerHost } from './builder.ts'
import { withDefaultTag } from './image-names.ts'
import { readProgress } from './images.ts'

/**
 * A large image is pushed in several parts. Layers are added to a part until their total size
 * reaches this value.
 */
const partBytes = 32 * 1024 * 1024
/**
 * The search for layers that the node already has inspects at most this many images in each of
 * three groups. The groups are temporary images from an earlier push, images with the same name,
 * and all other images. The layers are usually found in an image with the same name.
 */
const inspectionsMax = 64
/** The label of the temporary images that a push creates. */
const partLabel = 'skep.push.part'
/** Docker saves a smaller image in about the time that it needs to begin a push. */
const savedBytesMax = 32 * 1024 * 1024
/** Docker compresses a layer for a push about this many times more slowly than it saves the layer. */
const compressionCost = 5
/** The intervals between progress reports on a terminal and in a log. */
const redrawMs = 200
const logLineMs = 5_000
const dockerSocket = 'unix:///var/run/docker.sock'

export interface InspectedJson {
  readonly Id: string
  readonly Architecture?: string
  readonly Size?: number
  readonly RepoTags?: readonly string[] | null
  readonly Config?: { readonly Volumes?: object | null } | null
  readonly RootFS?: { readonly Layers?: readonly string[] | null }
}

interface InfoJson {
  readonly Name?: string
  readonly Architecture?: string
  readonly ServerVersion?: string
  readonly DefaultRuntime?: string
  readonly DriverStatus?: readonly (readonly string[])[] | null
  readonly Swarm?: {
    readonly LocalNodeState?: string
    readonly ControlAvailable?: boolean
    readonly RemoteManagers?: readonly { readonly Addr?: string }[] | null
  }
}

/** The node that receives the image. */
export interface Target {
  readonly context: CommandContext
  readonly archives: ImageArchives
  readonly write: ProgressWriter
  readonly name: string
  /** The compression for the transfer, or undefined if the node is the local machine. */
  readonly form: 'gzip' | 'zstd' | undefined
  readonly isMember: boolean
  readonly hasDocker: boolean
  /** The node's architecture, as reported by /info. */
  readonly machine: string | undefined
  /** Whether the node accepts an archive that omits the layers that the node already has. */
  readonly isPartial: boolean
  /** Prints the destination of the push. It is called after the image has been found. */
  readonly begin: () => void
}

export async function pushImages(context: CommandContext): Promise<undefined> {
  const { args, flags, io } = context
  const [name = ''] = args
  const input = flags.text('input')
  if (name !== '' && parseImage(name) === undefined) throw exitError(imageFault(name), 1)
  if (name.includes('@')) {
    throw exitError(
      `${name} is a digest reference, which only a registry can resolve: push the image by its tag`,
      1,
    )
  }
  if (name === '' && input === '')
    throw exitError('specify an image name, or an archive with --input', 1)
  if (input !== '' && flags.isSet('from')) {
    throw exitError('conflicting options: cannot specify both --input and --from', 1)
  }
  const target = await openTarget(context)
  if (input === '') await pushNamed(target, withDefaultTag(name))
  else await pushArchive(target, { input, name })
  const registry = parseImage(name)?.domain ?? 'docker.io'
  if (!['docker.io', 'localhost'].includes(registry) && !flags.isOn('quiet')) {
    writeLine(
      io.stderr,
      `The image was not uploaded to the registry ${registry}. Use "docker push" to do that.`,
    )
  }
  return undefined
}

export async function openTarget(context: CommandContext): Promise<Target> {
  const { api, flags, io } = context
  const info = await api.get<InfoJson>('/info')
  checkRole(info, api.host)
  const write = progressWriter(io.stdout, { isQuiet: flags.isOn('quiet') })
  return {
    context,
    archives: await io.imageArchives(),
    write,
    name: info.Name ?? api.host,
    form: api.host.startsWith('unix://') ? undefined : compressionFor(info),
    machine: info.Architecture,
    isMember: info.Swarm?.LocalNodeState === 'active',
    hasDocker: info.DefaultRuntime !== 'skep',
    isPartial: !isContainerdStore(info.DriverStatus ?? []),
    begin: () => write({ id: '', message: `The push refers to node ${info.Name} [${api.host}]` }),
  }
}

/**
 * Throws if the node is a worker. An image must be pushed to a manager, because only managers can
 * assign a name to an image in the cluster.
 */
function checkRole({ Name, Swarm }: InfoJson, host: string): void {
  if (Swarm?.LocalNodeState !== 'active' || Swarm.ControlAvailable === true) return
  const managers = (Swarm.RemoteManagers ?? []).map(({ Addr = '' }) => Addr.replace(/:\d+$/, ''))
  const text = `node ${Name ?? ''} [${host}] is a worker, and only managers can assign a name to an image`
  throw exitError(`${text}: push to a manager (${managers.join(', ')})`, 1)
}

/** Chooses the compression for a transfer. Docker supports zstd since version 23. */
function compressionFor({ DefaultRuntime, ServerVersion = '' }: InfoJson): 'gzip' | 'zstd' {
  return DefaultRuntime === 'skep' || Number.parseInt(ServerVersion, 10) >= 23 ? 'zstd' : 'gzip'
}

async function pushArchive(
  target: Target,
  { input, name }: { readonly input: string; readonly name: string },
): Promise<void> {
  const { images, close } = await target.archives.open(input, target)
  try {
    const wanted = name === '' ? images : [findNamed(images, withDefaultTag(name))]
    const nameless = wanted.find(({ references }) => references.length === 0)
    if (nameless !== undefined) {
      throw exitError(
        'an image in the archive has no name: give a name as the argument of this command',
        1,
      )
    }
    target.begin()
    for (const image of wanted) await pushArchived(target, image)
  } finally {
    close()
  }
}

/** Sends an image under the names in its `references`. */
export function pushArchived(target: Target, image: ArchivedImage): Promise<void> {
  return withKnownLayers(target, image, (known) => send(target, image, known))
}

/**
 * Returns the image with the given name. If the archive has only one image, that image is returned
 * under the given name.
 */
function findNamed(images: readonly ArchivedImage[], name: string): ArchivedImage {
  const found = images.find(({ references }) => references.includes(shortName(name)))
  const image = found ?? (images.length === 1 ? images[0] : undefined)
  if (image !== undefined) return { ...image, references: [shortName(name)] }
  const names = images.flatMap(({ references }) => references)
  throw exitError(`the archive has no image ${name}; it contains ${names.join(', ')}`, 1)
}

export function shortName(name: string): string {
  const parsed = parseImage(name)
  return parsed === undefined ? name : formatImage(parsed)
}

async function pushNamed(target: Target, name: string): Promise<void> {
  const { engine, image } = await findEngine(target.context, name)
  target.begin()
  try {
    const there = await inspectImage(target.context.api, name)
    if (there?.Id === image.Id)
      target.write({ id: '', message: `${name}: already exists on the node: ${image.Id}` })
    else await pushFromEngine(target, engine, { image, name, references: [shortName(name)] })
  } finally {
    engine.close()
  }
}

/** Sends the image that the engine knows as `name` under the names in `references`. */
export async function pushFromEngine(
  target: Target,
  engine: ApiClient,
  source: {
    readonly image: InspectedJson
    readonly name: string
    readonly references: readonly string[]
  },
): Promise<void> {
  const { archives, write } = target
  const { image, name, references } = source
  const diffIds = image.RootFS?.Layers ?? []
  const layers = diffIds.map((diffId) => ({ diffId }))
  await withKnownLayers(target, { layers, references }, async (known) => {
    const needless = skippableLayers(layers, known.count)
    const onCompress = (id: string): void => write({ id, action: 'Reading from Docker' })
    const tags = image.RepoTags ?? []
    const wanted = { host: engine.host, id: image.Id, tags, diffIds, needless, onCompress }
    const method = await chooseMethod(target, engine, { image, knownCount: known.count })
    const done = new AbortController()
    const prepared = method === 'save-and-prepare' && archives.prepare(wanted, done.signal)
    let opened: OpenedImages | undefined
    try {
      opened = method === 'fetch' ? await archives.fetch(wanted) : undefined
      opened ??= await save(target, engine, { name, needless })
      const [found] = opened.images
      if (found === undefined)
        throw new CodedError('not-found', `${engine.host} sent an archive without an image`)
      await send(target, { ...found, references }, known)
    } finally {
      opened?.close()
      done.abort()
      await prepared
    }
  })
}

async function save(
  { archives, machine }: Target,
  engine: ApiClient,
  { name, needless }: { readonly name: string; readonly needless: ReadonlySet<string> },
): Promise<OpenedImages> {
  const { body } = await engine.stream('GET', `/images/${encodeURIComponent(name)}/get`)
  return archives.open(body, { machine, needless })
}

/**
 * Chooses between fetching the missing layers and saving the whole image. Only Docker's classic image
 * store writes every layer to disk before it sends an archive. If most of the image is missing, Docker
 * prepares the layers during the transfer, so that the next version can be fetched without a delay.
 */
async function chooseMethod(
  { isPartial }: Target,
  engine: ApiClient,
  { image, knownCount }: { readonly image: InspectedJson; readonly knownCount: number },
): Promise<'fetch' | 'save' | 'save-and-prepare'> {
  const { Id, Size = 0, RootFS } = image
  if (engine.target.type !== 'unix' || Size <= savedBytesMax || !isPartial) return 'save'
  const [info, history] = await Promise.all([
    engine.get<InfoJson>('/info'),
    engine.get<readonly { readonly Size: number }[]>(`/images/${Id}/history`),
  ]).catch(() => [])
  if (info === undefined || history === undefined) return 'save'
  if (info.DefaultRuntime === 'skep' || isContainerdStore(info.DriverStatus ?? [])) return 'save'
  if (knownCount === 0) return 'save-and-prepare'
  // The history lists the newest step first, and a step without a layer has the size 0.
  const missingCount = (RootFS?.Layers?.length ?? 0) - knownCount
  const missing = history.filter((step) => step.Size > 0).slice(0, missingCount)
  const missingBytes = missing.reduce((sum, step) => sum + step.Size, 0)
  return missingBytes * compressionCost < Size ? 'fetch' : 'save-and-prepare'
}

/**
 * Finds the engine that has the image. It tries the engine given by --from, or else the local
 * Docker and then the local agent.
 */
async function findEngine(
  { flags, io }: CommandContext,
  name: string,
): Promise<{ readonly engine: ApiClient; readonly image: InspectedJson }> {
  const from = flags.text('from')
  const hosts = from === '' ? await localEngines(io) : [from]
  const asked: string[] = []
  for (const host of hosts) {
    const engine = new ApiClient(host)
    try {
      const image = await inspectImage(engine, name)
      if (image !== undefined) return { engine, image }
      asked.push(host)
    } catch (error) {
      engine.close()
      const isAbsent = error instanceof CodedError && error.detail['isConnect'] === true
      if (!isAbsent || from !== '') throw error
    }
    engine.close()
  }
  if (asked.length > 0) throw exitError(`No such image: ${name} (searched ${asked.join(', ')})`, 1)
  const text = `no container engine is reachable on this machine (${hosts.join(', ')})`
  throw exitError(`${text}: specify an engine with --from, or an archive with --input`, 1)
}

/** On a client, Docker runs in a virtual machine, and only its context knows the socket or pipe. */
async function localEngines(io: CliIo): Promise<readonly string[]> {
  if (io.isClient === true) return [(await findDockerHost(io)) || dockerSocket]
  return [io.env['DOCKER_HOST'] || dockerSocket, hostDefault]
}

export async function inspectImage(
  api: ApiClient,
  name: string,
): Promise<InspectedJson | undefined> {
  try {
    return await api.get<InspectedJson>(`/images/${encodeURIComponent(name)}/json`)
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    return undefined
  }
}

/** The layers that the node already has, out of the layers of one image. */
interface KnownLayers {
  /**
   * The number of consecutive layers that the node has, starting at the base. A layer is unusable
   * without the layers below it.
   */
  readonly count: number
  /** The IDs of the temporary images that an interrupted push left on the node. */
  readonly parts: readonly string[]
}

interface LayerNames {
  readonly layers: readonly Pick<ArchivedLayer, 'diffId'>[]
  readonly references: readonly string[]
}

/**
 * Calls `push` with the layers that the node already has. The push is repeated if it fails after the
 * node has removed some of those layers to make room.
 */
async function withKnownLayers(
  target: Target,
  image: LayerNames,
  push: (known: KnownLayers) => Promise<void>,
): Promise<void> {
  const known = await findLayers(target, image)
  try {
    await push(known)
  } catch (error) {
    if (known.count === 0 || hasCode(error, 'unavailable')) throw error
    const left = await findLayers(target, image).catch(() => known)
    if (left.count >= known.count) throw error
    await push(left)
  }
}

async function findLayers(
  { context: { api }, isPartial }: Target,
  { layers, references }: LayerNames,
): Promise<KnownLayers> {
  if (!isPartial) return { count: 0, parts: [] }
  const filters = formatFilters({ label: [partLabel] })
  const begun = await api.get<readonly ImageJson[]>('/images/json', { query: { filters } })
  const all = await api.get<readonly ImageJson[]>('/images/json')
  const begunIds = new Set(begun.map(({ Id }) => Id))
  const repositories = new Set(references.map((name) => splitReference(name).repository))
  const isVersion = ({ RepoTags }: ImageJson): boolean =>
    (RepoTags ?? []).some((tag) => repositories.has(splitReference(tag).repository))
  const others = Map.groupBy(
    all.filter(({ Id }) => !begunIds.has(Id)),
    isVersion,
  )
  let count = 0
  const parts: string[] = []
  for (const group of [begun, others.get(true) ?? [], others.get(false) ?? []]) {
    // Skip the search of unrelated images if matching layers have already been found, either in
    // temporary images from an earlier push or in other versions of this image.
    if (count > 0 && group === others.get(false)) break
    for (const { Id } of group.slice(0, inspectionsMax)) {
      const there = (await inspectImage(api, Id))?.RootFS?.Layers ?? []
      const other = layers.findIndex(({ diffId }, at) => there[at] !== diffId)
      const common = other < 0 ? layers.length : other
      count = Math.max(count, common)
      if (begunIds.has(Id) && common === there.length) parts.push(Id)
      if (count === layers.length) return { count, parts }
    }
  }
  return { count, parts }
}

/**
 * Returns the layers that need not be sent. These are the first `count` layers, except for any
 * layer that occurs again later in the image. Empty layers are often repeated in this way.
 */
function skippableLayers(
  layers: readonly Pick<ArchivedLayer, 'diffId'>[],
  count: number,
): ReadonlySet<string> {
  const above = new Set(layers.slice(count).map(({ diffId }) => diffId))
  const below = layers.slice(0, count).map(({ diffId }) => diffId)
  return new Set(below.filter((diffId) => !above.has(diffId)))
}

/** Sends the layers that the node lacks, and prints progress in the format of `docker push`. */
async function send(target: Target, image: ArchivedImage, known: KnownLayers): Promise<void> {
  const { context, write, isPartial } = target
  const { layers } = image
  const parts = [...known.parts]
  for (const [at, { diffId }] of layers.entries()) {
    const action = at < known.count ? 'Layer already exists' : 'Waiting'
    write({ id: truncateId(diffId), action })
  }
  let { count } = known
  let waitingBytes = 0
  for (const [at, { archiveBytes }] of layers.entries()) {
    if (at < known.count) continue
    waitingBytes += archiveBytes
    if (!isPartial || waitingBytes < partBytes || at === layers.length - 1) continue
    parts.push(await load(target, partOf(image, layers.slice(0, at + 1)), count))
    count = at + 1
    waitingBytes = 0
  }
  const id = await load(target, image, count)
  for (const part of parts) await removePart(context.api, part)
  for (const name of image.references) write({ id: name, message: `id: ${id}` })
}

/**
 * Returns a temporary image that has only the given base layers. The image is not meant to be run.
 */
function partOf(image: ArchivedImage, layers: readonly ArchivedLayer[]): ArchivedImage {
  const whole = JSON.parse(Buffer.from(image.source).toString('utf8')) as Record<string, unknown>
  const document = {
    architecture: whole['architecture'],
    os: whole['os'],
    variant: whole['variant'],
    config: { Labels: { [partLabel]: 'agent image push' } },
    rootfs: { type: 'layers', diff_ids: layers.map(({ diffId }) => diffId) },
  }
  return { source: Buffer.from(JSON.stringify(document)), references: [], layers }
}

/**
 * Sends an image whose first `count` layers are already on the node. Resolves with the image's ID
 * on the node.
 */
async function load(target: Target, image: ArchivedImage, count: number): Promise<string> {
  try {
    return await loadOnce(target, image, count)
  } catch (error) {
    const isBroken = hasCode(error, 'unavailable') && error.detail['isConnect'] !== true
    // An error without a `cause` is a response from the node, not a broken connection, so rethrow
    // it unchanged.
    if (!isBroken || error.cause === undefined) throw error
    const { host } = target.context.api
    const help = target.isPartial
      ? 'run the command again to resume the push'
      : 'run the command again'
    const text = `the connection to ${host} was lost (${reasonOf(error.cause)}): ${help}`
    throw new CodedError('unavailable', text, { cause: error })
  }
}

async function loadOnce(target: Target, image: ArchivedImage, count: number): Promise<string> {
  const { context, archives, write, form, isMember } = target
  const { api } = context
  const without = skippableLayers(image.layers, count)
  const path = `/skep/pushes/${archives.keyOf(image, without)}`
  const offset = await findOffset(api, path)
  const position = { leftToSkip: offset ?? 0 }
  const layers = image.layers.map((layer) => ({
    ...layer,
    content: () => withProgress(target, layer, position),
  }))
  const archive = skipBytes(archives.write([{ ...image, layers }], without), position)
  // An agent decompresses the archive itself, so the version of its engine does not matter.
  const packing = offset === undefined ? form : form && 'zstd'
  const answer = await api.stream('POST', offset === undefined ? '/images/load' : path, {
    query: {
      ...(offset === undefined ? { quiet: '1' } : { offset: String(offset), zstd: packing && '1' }),
      // With keep=0, a cluster keeps the image only as long as its services need it. Docker ignores
      // this parameter.
      keep: isMember ? '0' : undefined,
    },
    headers: { 'content-type': 'application/x-tar' },
    stream: packing === undefined ? archive : archives.pack(archive, packing),
  })
  let said = ''
  for await (const { stream = '' } of readProgress(answer.body)) said += stream
  const fault = findUnpackFailure(said)?.fault
  if (fault !== undefined) throw new CodedError('engine', `the node cannot unpack ${fault}`)
  const [, loaded = ''] = /^Loaded image(?: ID)?: (\S+)/m.exec(said) ?? []
  const found = loaded === '' ? undefined : await inspectImage(api, loaded)
  if (found === undefined) {
    throw new CodedError(
      'engine',
      `the node did not load the image: ${said.trim() || 'no reason was given'}`,
    )
  }
  for (const { diffId } of layers.slice(count)) write({ id: truncateId(diffId), action: 'Pushed' })
  return found.Id
}

/**
 * Returns how many bytes of an archive the node has kept from an interrupted push. Returns undefined
 * for Docker and for older agents, which cannot resume an archive.
 */
async function findOffset(api: ApiClient, path: string): Promise<number | undefined> {
  try {
    return (await api.get<{ readonly Size?: number }>(path)).Size
  } catch (error) {
    if (error instanceof CodedError && error.detail['status'] !== undefined) return undefined
    throw error
  }
}

/** Omits the first bytes of a stream, and counts `leftToSkip` down to zero meanwhile. */
async function* skipBytes(
  source: AsyncIterable<Uint8Array>,
  position: { leftToSkip: number },
): AsyncGenerator<Uint8Array> {
  for await (const bytes of source) {
    const skipped = Math.min(bytes.length, position.leftToSkip)
    position.leftToSkip -= skipped
    if (skipped < bytes.length) yield bytes.subarray(skipped)
  }
}

/** Yields the bytes of a layer, and reports the progress of those that are not skipped. */
async function* withProgress(
  { context: { io }, write, name }: Target,
  { diffId, archiveBytes: totalBytes, content }: ArchivedLayer,
  position: { readonly leftToSkip: number },
): AsyncGenerator<Uint8Array> {
  const id = truncateId(diffId)
  const keptBytes = Math.min(position.leftToSkip, totalBytes)
  if (keptBytes > 0) write({ id, action: `Resuming after ${formatBytes(keptBytes)}` })
  const meter = createRateMeter()
  const intervalMs = io.stdout.isTty ? redrawMs : logLineMs
  let doneBytes = 0
  let shownAtMs = io.now()
  for await (const bytes of content()) {
    yield bytes
    doneBytes += bytes.length
    if (doneBytes <= keptBytes) continue
    const nowMs = io.now()
    const progress = { doneBytes, totalBytes, bytesPerSecond: meter(doneBytes, nowMs) }
    if (nowMs - shownAtMs < intervalMs && doneBytes < totalBytes) continue
    shownAtMs = nowMs
    write({ id, action: `Pushing ${formatTransfer(progress, `to ${name}`)}` })
  }
}

/**
 * Removes a temporary image. Its layers remain, because the final image uses them. Failures are
 * ignored, because the next push will find any leftover temporary image.
 */
async function removePart(api: ApiClient, id: string): Promise<void> {
  try {
    await api.delete(`/images/${encodeURIComponent(id)}`, { query: { noprune: '1' } })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
  }
}
