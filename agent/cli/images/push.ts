// Implements `image push`, which copies a local image to the cluster without a registry.
//
//   local engine or archive --> layers that the node lacks --> node of --host --> other nodes, on demand
//
// The command uses only the Docker API, so it also works with nodes that run Docker. The archive
// that is sent omits the base layers that the node already has.
//
// A large image is sent in parts, so that an interrupted push can resume. Each part is loaded as a
// temporary, unnamed image that contains all layers sent so far. The temporary images are removed
// at the end. Docker's containerd image store accepts only complete archives, so a node with that
// store always receives the whole image.

import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { formatImage, imageFault, parseImage } from '../../../core/spec/image.ts'
import { findUnpackFailure, isContainerdStore } from '../../base/containerd-store.ts'
import { ApiClient, formatFilters } from '../api.ts'
import type { ArchivedImage, ArchivedLayer, ImageArchives } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { hostDefault } from '../daemon-host.ts'
import { writeLine } from '../messages.ts'
import { type ProgressWriter, progressWriter } from '../output/progress-lines.ts'
import { truncateId } from '../output/table.ts'
import { withDefaultTag } from './image-names.ts'
import { type ImageJson, readProgress, splitTag } from './images.ts'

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
const dockerSocket = 'unix:///var/run/docker.sock'

interface InspectedJson {
  readonly Id: string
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
interface Target {
  readonly context: CommandContext
  readonly archives: ImageArchives
  readonly write: ProgressWriter
  /** The compression for the transfer, or undefined if the node is the local machine. */
  readonly form: 'gzip' | 'zstd' | undefined
  readonly isMember: boolean
  /** The node's architecture, as reported by /info. */
  readonly machine: string | undefined
  /** Whether the node accepts an archive that omits the layers that the node already has. */
  readonly isPartial: boolean
  /** Prints the destination of the push. It is called after the image has been found. */
  readonly begin: () => void
}

export async function pushImages(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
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
  const info = await api.get<InfoJson>('/info')
  checkRole(info, api.host)
  const write = progressWriter(io.stdout, { isQuiet: flags.isOn('quiet') })
  const target: Target = {
    context,
    archives: await io.imageArchives(),
    write,
    form: api.host.startsWith('unix://') ? undefined : compressionFor(info),
    machine: info.Architecture,
    isMember: info.Swarm?.LocalNodeState === 'active',
    isPartial: !isContainerdStore(info.DriverStatus ?? []),
    begin: () => write({ id: '', message: `The push refers to node ${info.Name} [${api.host}]` }),
  }
  if (input === '') await pushFromEngine(target, withDefaultTag(name))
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
    for (const image of wanted) {
      await withKnownLayers(target, image, (known) => send(target, image, known))
    }
  } finally {
    close()
  }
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

function shortName(name: string): string {
  const parsed = parseImage(name)
  return parsed === undefined ? name : formatImage(parsed)
}

async function pushFromEngine(target: Target, name: string): Promise<void> {
  const { context, archives, write } = target
  const { engine, image } = await findEngine(context, name)
  target.begin()
  try {
    const there = await inspect(context.api, name)
    if (there?.Id === image.Id) {
      write({ id: '', message: `${name}: already exists on the node: ${image.Id}` })
      return
    }
    const layers = (image.RootFS?.Layers ?? []).map((diffId) => ({ diffId }))
    await withKnownLayers(target, { layers, references: [shortName(name)] }, async (known) => {
      const { body } = await engine.stream('GET', `/images/${encodeURIComponent(name)}/get`)
      const options = { machine: target.machine, needless: skippableLayers(layers, known.count) }
      const { images, close } = await archives.open(body, options)
      try {
        const [found] = images
        if (found === undefined)
          throw new CodedError('not-found', `${engine.host} sent an archive without an image`)
        await send(target, { ...found, references: [shortName(name)] }, known)
      } finally {
        close()
      }
    })
  } finally {
    engine.close()
  }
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
  const hosts = from === '' ? [io.env['DOCKER_HOST'] || dockerSocket, hostDefault] : [from]
  const asked: string[] = []
  for (const host of hosts) {
    const engine = new ApiClient(host)
    try {
      const image = await inspect(engine, name)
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

async function inspect(api: ApiClient, name: string): Promise<InspectedJson | undefined> {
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
  const repositories = new Set(references.map((name) => splitTag(name).repository))
  const isVersion = ({ RepoTags }: ImageJson): boolean =>
    (RepoTags ?? []).some((tag) => repositories.has(splitTag(tag).repository))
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
      const there = (await inspect(api, Id))?.RootFS?.Layers ?? []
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

async function loadOnce(
  { context, archives, write, form, isMember }: Target,
  image: ArchivedImage,
  count: number,
): Promise<string> {
  const { api } = context
  const layers = image.layers.map((layer) => ({
    ...layer,
    content: () => withProgress(layer, write),
  }))
  const archive = archives.write({ ...image, layers }, skippableLayers(layers, count))
  const answer = await api.stream('POST', '/images/load', {
    // With keep=0, a cluster keeps the image only as long as its services need it. Docker ignores
    // this parameter.
    query: { quiet: '1', ...(isMember ? { keep: '0' } : {}) },
    headers: { 'content-type': 'application/x-tar' },
    stream: form === undefined ? archive : archives.pack(archive, form),
  })
  let said = ''
  for await (const { stream = '' } of readProgress(answer.body)) said += stream
  const fault = findUnpackFailure(said)?.fault
  if (fault !== undefined) throw new CodedError('engine', `the node cannot unpack ${fault}`)
  const [, loaded = ''] = /^Loaded image(?: ID)?: (\S+)/m.exec(said) ?? []
  const found = loaded === '' ? undefined : await inspect(api, loaded)
  if (found === undefined) {
    throw new CodedError(
      'engine',
      `the node did not load the image: ${said.trim() || 'no reason was given'}`,
    )
  }
  for (const { diffId } of layers.slice(count)) write({ id: truncateId(diffId), action: 'Pushed' })
  return found.Id
}

/** Yields the bytes of a layer and updates its progress bar. */
async function* withProgress(
  { diffId, archiveBytes, content }: ArchivedLayer,
  write: ProgressWriter,
): AsyncGenerator<Uint8Array> {
  let current = 0
  let shownBytes = 0
  for await (const bytes of content()) {
    yield bytes
    current += bytes.length
    if (current - shownBytes < archiveBytes / 100 && current < archiveBytes) continue
    shownBytes = current
    write({ id: truncateId(diffId), action: 'Pushing', current, total: archiveBytes, units: 'B' })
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
