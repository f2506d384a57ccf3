// image push: an image of this machine comes to the cluster, without a registry.
//
//   engine here, or archive --> layers that the node lacks --> node of --host --> other nodes, when they need it
//
// Only the Docker API is needed there, so that nodes with Docker take images too. An archive may lack the layers that
// its reader has below the others. Much that is to be sent goes in parts: images without a name that have the layers up
// to there, which are removed at the end. So a push that broke off goes on where it was. Only Docker's newer image store,
// that of containerd, wants archives that are whole.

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

/** What is sent at once, if it is more than one layer. */
const partBytes = 32 * 1024 * 1024
/** Images of the node that are looked into for layers: mostly one of the same name has them. */
const looksMax = 64
/** Marks the images that a push makes on its way. */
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

/** Where the image goes. */
interface Target {
  readonly context: CommandContext
  readonly archives: ImageArchives
  readonly write: ProgressWriter
  /** How the line there is compressed; undefined on this machine. */
  readonly form: 'gzip' | 'zstd' | undefined
  readonly isMember: boolean
  /** Its architecture, in its own words. */
  readonly machine: string | undefined
  /** Whether it takes an archive without the layers that it has. */
  readonly isPartial: boolean
  /** Says where the image goes, once it is found. */
  readonly begin: () => void
}

/** image push */
export async function pushImages(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const [name = ''] = args
  const input = flags.text('input')
  if (name !== '' && parseImage(name) === undefined) throw exitError(imageFault(name), 1)
  if (name.includes('@')) {
    throw exitError(`${name} is a digest, which only a registry gives: push it by a tag`, 1)
  }
  if (name === '' && input === '') throw exitError('name an image, or an archive with --input', 1)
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
    form: api.host.startsWith('unix://') ? undefined : formFor(info),
    machine: info.Architecture,
    isMember: info.Swarm?.LocalNodeState === 'active',
    isPartial: !isContainerdStore(info.DriverStatus ?? []),
    begin: () => write({ id: '', message: `The push refers to node ${info.Name} [${api.host}]` }),
  }
  if (input === '') await pushFromEngine(target, withDefaultTag(name))
  else await pushArchive(target, { input, name })
  const registry = parseImage(name)?.domain ?? 'docker.io'
  if (!['docker.io', 'localhost'].includes(registry) && !flags.isOn('quiet')) {
    writeLine(io.stderr, `The registry ${registry} has been sent nothing: docker push does that.`)
  }
  return undefined
}

/** What a name stands for is the word of managers. */
function checkRole({ Name, Swarm }: InfoJson, host: string): void {
  if (Swarm?.LocalNodeState !== 'active' || Swarm.ControlAvailable === true) return
  const managers = (Swarm.RemoteManagers ?? []).map(({ Addr = '' }) => Addr.replace(/:\d+$/, ''))
  const text = `node ${Name ?? ''} [${host}] is a worker, and only managers say what an image's name stands for`
  throw exitError(`${text}: push to a manager (${managers.join(', ')})`, 1)
}

/** Docker reads zstd since version 23. */
function formFor({ DefaultRuntime, ServerVersion = '' }: InfoJson): 'gzip' | 'zstd' {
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
      throw exitError('an image of the archive has no name: give one behind the command', 1)
    }
    target.begin()
    for (const image of wanted) await send(target, image, await findLayers(target, image))
  } finally {
    close()
  }
}

/** The image of that name; the only one of an archive may get another name. */
function findNamed(images: readonly ArchivedImage[], name: string): ArchivedImage {
  const found = images.find(({ references }) => references.includes(shortName(name)))
  const image = found ?? (images.length === 1 ? images[0] : undefined)
  if (image !== undefined) return { ...image, references: [shortName(name)] }
  const names = images.flatMap(({ references }) => references)
  throw exitError(`the archive has no image ${name}, but ${names.join(', ')}`, 1)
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
      write({ id: '', message: `${name}: is there already: ${image.Id}` })
      return
    }
    const layers = (image.RootFS?.Layers ?? []).map((diffId) => ({ diffId }))
    const known = await findLayers(target, { layers, references: [shortName(name)] })
    const { body } = await engine.stream('GET', `/images/${encodeURIComponent(name)}/get`)
    const options = { machine: target.machine, needless: needless(layers, known.count) }
    const { images, close } = await archives.open(body, options)
    try {
      const [found] = images
      if (found === undefined) throw new CodedError('not-found', `${engine.host} has sent no image`)
      await send(target, { ...found, references: [shortName(name)] }, known)
    } finally {
      close()
    }
  } finally {
    engine.close()
  }
}

/** The engine of this machine that has the image: the one that was named, Docker's, or the agent's own. */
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
  if (asked.length > 0) throw exitError(`No such image: ${name} (asked ${asked.join(', ')})`, 1)
  const text = `no engine answers on this machine (${hosts.join(', ')})`
  throw exitError(`${text}: name one with --from, or an archive with --input`, 1)
}

async function inspect(api: ApiClient, name: string): Promise<InspectedJson | undefined> {
  try {
    return await api.get<InspectedJson>(`/images/${encodeURIComponent(name)}/json`)
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    return undefined
  }
}

/** What the node has of an image. */
interface KnownLayers {
  /** So many, from the lowest on: a layer is worth nothing without those below. */
  readonly count: number
  /** Images of a push that broke off, which have some of them. */
  readonly parts: readonly string[]
}

interface LayerNames {
  readonly layers: readonly Pick<ArchivedLayer, 'diffId'>[]
  readonly references: readonly string[]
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
    // Other images are looked into only where no version of this one helps.
    if (count > 0 && group === others.get(false)) break
    for (const { Id } of group.slice(0, looksMax)) {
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

/** Layers that need not be sent: the lowest ones, but for those that come again above, as empty ones do. */
function needless(
  layers: readonly Pick<ArchivedLayer, 'diffId'>[],
  count: number,
): ReadonlySet<string> {
  const above = new Set(layers.slice(count).map(({ diffId }) => diffId))
  const below = layers.slice(0, count).map(({ diffId }) => diffId)
  return new Set(below.filter((diffId) => !above.has(diffId)))
}

/** Sends what is missing, and shows it as `docker push` does. */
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

/** An image of the lowest layers alone, which nobody is to run. */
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

/** Sends an image of which so many layers are there. Resolves with the id that it has there. */
async function load(target: Target, image: ArchivedImage, count: number): Promise<string> {
  try {
    return await loadOnce(target, image, count)
  } catch (error) {
    const isBroken = hasCode(error, 'unavailable') && error.detail['isConnect'] !== true
    // What the node itself says has no cause here.
    if (!isBroken || error.cause === undefined) throw error
    const { host } = target.context.api
    const help = target.isPartial ? 'push again, and it goes on where it was' : 'push again'
    const text = `the connection to ${host} broke off (${reasonOf(error.cause)}): ${help}`
    throw new CodedError('unavailable', text, { cause: error })
  }
}

async function loadOnce(
  { context, archives, write, form, isMember }: Target,
  image: ArchivedImage,
  count: number,
): Promise<string> {
  const { api } = context
  const layers = image.layers.map((layer) => ({ ...layer, content: () => shown(layer, write) }))
  const archive = archives.write({ ...image, layers }, needless(layers, count))
  const answer = await api.stream('POST', '/images/load', {
    // In a cluster services decide how long it stays (Docker's engine does not know the word).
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
    throw new CodedError('engine', `the node has not taken the image: ${said.trim() || 'no word'}`)
  }
  for (const { diffId } of layers.slice(count)) write({ id: truncateId(diffId), action: 'Pushed' })
  return found.Id
}

/** A layer's bytes, with a bar that moves. */
async function* shown(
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

/** Its layers stay with the image. One that stays is found by the next push. */
async function removePart(api: ApiClient, id: string): Promise<void> {
  try {
    await api.delete(`/images/${encodeURIComponent(id)}`, { query: { noprune: '1' } })
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
  }
}
