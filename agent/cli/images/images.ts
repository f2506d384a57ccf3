// Implements `image pull`, `load`, `import`, `save`, `tag`, `ls`, `inspect`, `rm` and `prune`.
// These commands act on the node to which the CLI is connected.

import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import {
  createLayerTally,
  isDownloaded,
  parseLayerReport,
} from '../../../core/object/image-download.ts'
import { imageFault, parseImage, splitReference } from '../../../core/spec/image.ts'
import { explainEngine, explainPull, lacksRemedy } from '../../../core/spec/pull-faults.ts'
import { formatRegistryAuth, parseRegistryAuth } from '../../../core/spec/registry-login.ts'
import { createRateMeter, formatTransfer } from '../../../core/status/transfer-progress.ts'
import { daemonPrefix, formatFilters } from '../api.ts'
import type { ImageJson } from '../api-json.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import {
  type CommandContext,
  exitError,
  forEachName,
  messageOf,
  unlessFailing,
} from '../command.ts'
import { copyBytes } from '../containers/conversation.ts'
import { filtersOf } from '../flags/key-value.ts'
import { readJsonLines } from '../json-lines.ts'
import { confirm, writeLine, writePruned, writeWarning } from '../messages.ts'
import { inspectAll } from '../output/inspect.ts'
import { type ListForm, type ListRow, listFormat, writeList } from '../output/list.ts'
import { type ProgressWriter, progressWriter } from '../output/progress-lines.ts'
import { truncateId } from '../output/table.ts'
import { formatDecimalBytes, formatHumanDuration } from '../output/units.ts'
import { withDefaultTag, withRegistry } from './image-names.ts'
import { warnOfNeededImages } from './needed-images.ts'
import { registryAuth } from './registry-auth.ts'

interface RemovedJson {
  readonly Untagged?: string
  readonly Deleted?: string
}

/** One message in the daemon's progress stream. */
interface ProgressJson {
  readonly status?: string
  readonly stream?: string
  readonly id?: string
  /** This field has been deprecated in favor of `errorDetail` since API 1.48. */
  readonly error?: string
  readonly errorDetail?: { readonly message?: string }
  readonly progressDetail?: { readonly current?: number; readonly total?: number }
}

const nothing = '<none>'
/** The pauses between updates of a pull's total. Without a terminal, each update is a new line. */
const totalPauseMs = { terminal: 500, log: 5_000 }

export async function pullImage({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const name = args[0] ?? ''
  if (parseImage(name) === undefined) throw exitError(imageFault(name), 1)
  const reference = withDefaultTag(name)
  const isQuiet = flags.isOn('quiet')
  if (reference !== name && !isQuiet) writeLine(io.stdout, 'Using default tag: latest')
  await pullTo(io.stdout, { api, io }, { name, isQuiet, platform: flags.text('platform') })
  writeLine(io.stdout, isQuiet ? reference : withRegistry(reference))
  return undefined
}

/** Pulls an image and writes the progress to `output`. */
export async function pullTo(
  output: CliOutput,
  { api, io }: Pick<CommandContext, 'api' | 'io'>,
  options: { readonly name: string; readonly isQuiet: boolean; readonly platform: string },
): Promise<void> {
  const { name, isQuiet, platform } = options
  const reference = withDefaultTag(name)
  const { repository, tag, digest } = splitReference(reference)
  const auth = await authIfAny(io, name)
  try {
    const answer = await api.stream('POST', '/images/create', {
      query: {
        fromImage: repository,
        tag: digest || tag,
        platform: platform || undefined,
      },
      headers: { 'X-Registry-Auth': auth },
    })
    const progress = progressWriter(output, { isQuiet })
    const showTotal = totalWriter(progress, {
      io,
      source: parseImage(name)?.domain ?? '',
      isTty: output.isTty,
    })
    for await (const line of readProgress(answer.body)) {
      showProgress(progress, line)
      showTotal(line)
    }
  } catch (error) {
    const failure = messageOf(error).replace(daemonPrefix, '')
    if (!(error instanceof CodedError) || !lacksRemedy(failure)) throw error
    const text = explainPull(reference, {
      failure,
      login: parseRegistryAuth(auth),
      owner: 'client',
    })
    throw new CodedError(error.code, text, { cause: error, detail: error.detail })
  }
}

/**
 * Returns the credentials for an image. If the credentials cannot be read, the function warns and
 * returns empty credentials. The pull usually still succeeds, because most images are public.
 */
async function authIfAny(io: CliIo, image: string): Promise<string> {
  try {
    return await registryAuth(io, image)
  } catch (error) {
    writeWarning(io, `${messageOf(error)}; pulling without credentials`)
    return formatRegistryAuth(undefined)
  }
}

/** Returns a function that shows the sum of all layers, the registry and the rate of a pull. */
function totalWriter(
  write: ProgressWriter,
  { io, source, isTty }: { readonly io: CliIo; readonly source: string; readonly isTty: boolean },
): (line: ProgressJson) => void {
  const tally = createLayerTally(source)
  const meter = createRateMeter()
  const startMs = io.now()
  let writtenAtMs = startMs
  return (line) => {
    const count = tally(parseLayerReport(record(line)))
    if (count === undefined) return
    const nowMs = io.now()
    const bytesPerSecond = meter(count.doneBytes, nowMs)
    const isLast = isDownloaded(count) && writtenAtMs !== startMs
    if (!isLast && nowMs - writtenAtMs < totalPauseMs[isTty ? 'terminal' : 'log']) return
    writtenAtMs = nowMs
    write({ id: 'total', action: formatTransfer({ ...count, bytesPerSecond }, `from ${source}`) })
  }
}

function showProgress(write: ProgressWriter, line: ProgressJson): void {
  const { status = '', id, progressDetail: { current = 0, total = 0 } = {} } = line
  const isLayer = id !== undefined && !status.startsWith('Pulling from')
  if (!isLayer) write({ id: id ?? '', message: status })
  else if (total === 0) write({ id, action: status })
  else write({ id, action: status, current, total, units: 'B' })
}

export async function loadImages({ api, flags, io }: CommandContext): Promise<undefined> {
  const path = flags.text('input')
  if (path === '' && io.stdin.isTty) {
    throw exitError('requested load from stdin, but stdin is empty', 1)
  }
  const answer = await api.stream('POST', '/images/load', {
    query: { quiet: '1' },
    stream: io.streamFile(path === '' ? '-' : path),
    headers: { 'content-type': 'application/x-tar' },
  })
  let isEmpty = true
  for await (const { stream = '' } of readProgress(answer.body)) {
    isEmpty &&= stream === ''
    io.stdout.write(stream)
  }
  if (isEmpty) writeWarning(io, 'The archive contains no image, so nothing was loaded.')
  return undefined
}

export async function importImage({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [path = '', name = ''] = args
  // The query is built by hand, because the `Query` type cannot repeat a parameter.
  const changes = flags.all('change').map((change) => `&changes=${encodeURIComponent(change)}`)
  const message = flags.text('message')
  const query = [
    'fromSrc=-',
    ...(name === '' ? [] : [`repo=${encodeURIComponent(name)}`]),
    ...(message === '' ? [] : [`message=${encodeURIComponent(message)}`]),
  ].join('&')
  const answer = await api.stream('POST', `/images/create?${query}${changes.join('')}`, {
    stream: io.streamFile(path),
    headers: { 'content-type': 'application/x-tar' },
  })
  for await (const { status = '' } of readProgress(answer.body)) writeLine(io.stdout, status)
  return undefined
}

export async function saveImages({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const path = flags.text('output')
  if (path === '' && io.stdout.isTty) {
    throw exitError('cowardly refusing to save to a terminal. Use the -o flag or redirect', 1)
  }
  const query = args.map((name) => `names=${encodeURIComponent(name)}`).join('&')
  const { body } = await api.stream('GET', `/images/get?${query}`)
  if (path !== '') {
    await io.saveFile(path, body)
    return undefined
  }
  await copyBytes(body, io.stdout)
  return undefined
}

export async function tagImage({ api, args }: CommandContext): Promise<undefined> {
  const [source = '', target = ''] = args
  const image = parseImage(target)
  if (image === undefined) throw exitError(imageFault(target), 1)
  if (image.digest !== undefined) {
    throw exitError('refusing to create a tag with a digest reference', 1)
  }
  const { repository, tag } = splitReference(withDefaultTag(target))
  const path = `/images/${encodeURIComponent(source)}/tag`
  await api.post(path, { query: { repo: repository, tag } })
  return undefined
}

const imageForm: ListForm = {
  typeName: '*formatter.imageContext',
  headings: {
    ID: 'IMAGE ID',
    Repository: 'REPOSITORY',
    Tag: 'TAG',
    Digest: 'DIGEST',
    CreatedSince: 'CREATED',
    CreatedAt: 'CREATED AT',
    Size: 'SIZE',
  },
  table: 'table {{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}',
}
const digestsTable =
  'table {{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}'

export async function listImages({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const asked = filtersOf(flags.all('filter'))
  const [name] = args
  const references = [...(asked['reference'] ?? []), ...(name === undefined ? [] : [name])]
  const filters = formatFilters({
    ...asked,
    ...(references.length === 0 ? {} : { reference: references }),
  })
  const images = await api.get<readonly ImageJson[]>('/images/json', { query: { filters } })
  const given = { format: flags.text('format'), isQuiet: flags.isOn('quiet') }
  const usual = listFormat(imageForm, given)
  const hasDigests = flags.isOn('digests')
  const options = { isFull: flags.isOn('no-trunc'), hasDigests, nowMs: io.now() }
  writeList(io.stdout, {
    form: imageForm,
    isWhole: options.isFull,
    format: usual === imageForm.table && hasDigests ? digestsTable : usual,
    rows: images.flatMap((image) => rowsOf(image, options)),
  })
  return undefined
}

/** Returns one table row for each name of an image. */
function rowsOf(
  image: ImageJson,
  options: { readonly isFull: boolean; readonly hasDigests: boolean; readonly nowMs: number },
): readonly ListRow[] {
  const { isFull, hasDigests, nowMs } = options
  // The containerd image store also lists references with a digest among the tags.
  const all = [...(image.RepoTags ?? []), ...(image.RepoDigests ?? [])].map(splitReference)
  const digests = all.filter(({ digest }) => digest !== '')
  const tags = all.filter(({ tag }) => tag !== '')
  const isNameless = tags.every(({ repository }) => repository === nothing)
  const names = isNameless
    ? [{ repository: digests[0]?.repository ?? nothing, tag: nothing }]
    : tags
  const ageMs = nowMs - (image.Created ?? 0) * 1000
  return names.map(({ repository, tag }) => ({
    fields: {
      ID: isFull ? image.Id : truncateId(image.Id),
      Repository: repository,
      Tag: tag,
      Digest: hasDigests
        ? (digests.find((each) => each.repository === repository)?.digest ?? nothing)
        : nothing,
      CreatedSince: `${formatHumanDuration(ageMs)} ago`,
      CreatedAt: new Date((image.Created ?? 0) * 1000).toISOString(),
      Size: formatDecimalBytes(image.Size ?? 0, 3),
    },
  }))
}

export async function inspectImages({ api, args, flags, io }: CommandContext): Promise<undefined> {
  await inspectAll(io.stdout, {
    names: args,
    format: flags.text('format'),
    type: 'image.InspectResponse',
    isRawToo: true,
    find: (name) => api.getRaw(`/images/${encodeURIComponent(name)}/json`),
  })
  return undefined
}

export async function removeImages({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const force = flags.isOn('force') ? '1' : undefined
  await forEachName(args, async (name) => {
    const path = `/images/${encodeURIComponent(name)}`
    const removed = await api.delete<readonly RemovedJson[]>(path, { query: { force } })
    for (const each of removed) writeLine(io.stdout, formatRemoved(each))
  })
  return undefined
}

function formatRemoved({ Untagged, Deleted }: RemovedJson): string {
  return Untagged === undefined ? `Deleted: ${Deleted}` : `Untagged: ${Untagged}`
}

export async function pruneImages(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const isAll = flags.isOn('all')
  if (isAll) await unlessFailing(warnOfNeededImages(context))
  if (!flags.isOn('force')) {
    const what = isAll
      ? 'all images without at least one container associated to them'
      : 'all dangling images'
    if (!(await confirm(io, `WARNING! This will remove ${what}.`))) return undefined
  }
  const filters = formatFilters({
    ...filtersOf(flags.all('filter')),
    dangling: [isAll ? 'false' : 'true'],
  })
  const report = await api.post<{
    readonly ImagesDeleted?: readonly RemovedJson[] | null
    readonly SpaceReclaimed?: number
  }>('/images/prune', { query: { filters } })
  const names = (report.ImagesDeleted ?? []).map((each) => formatRemoved(each).toLowerCase())
  writePruned(io, { what: 'Images', names, bytes: report.SpaceReclaimed })
  return undefined
}

/**
 * Yields the messages of a progress stream. Throws if the daemon reports an error in the stream.
 */
export async function* readProgress(body: AsyncIterable<Uint8Array>): AsyncGenerator<ProgressJson> {
  for await (const { value } of readJsonLines<ProgressJson>(body)) {
    const failure = value.errorDetail?.message ?? value.error
    if (failure !== undefined) throw new CodedError('engine', explainEngine(failure).text)
    yield value
  }
}
