// Implements `volume backup`, `volume backups`, `volume forget` and `volume restore`.

import { hasCode, reasonOf } from '../../../core/base/error.ts'
import { printableJson, sanitizeText } from '../../../core/base/text.ts'
import { formatHumanDuration, formatUtc, minuteMs, parseTime } from '../../../core/base/time.ts'
import { readBytes } from '../../../net/base/streams.ts'
import { collectEagerly, noteBuffer } from '../../../net/native/gc-pressure.ts'
import { preferMemoryToSpeed } from '../../base/small-machine.ts'
import type { Query } from '../api.ts'
import { isMissingRoute } from '../api.ts'
import { type CommandContext, exitError } from '../command.ts'
import { copyBytes } from '../containers/conversation.ts'
import { acceptanceQuery } from '../flags/acceptance-flags.ts'
import { readJsonLines } from '../json-lines.ts'
import { writeLine, writeWarning } from '../messages.ts'
import {
  type ListForm,
  type ListProgress,
  type ListRow,
  listFormat,
  writeList,
} from '../output/list.ts'
import { progressWriter } from '../output/progress-lines.ts'
import { formatDecimalBytes } from '../output/units.ts'
import { nodeQuery } from './volumes.ts'

/** One line of a response (see agent/volume/backups/messages.ts). */
interface MessageJson {
  readonly Status?: string
  readonly Current?: number
  readonly Total?: number
  readonly Message?: string
  readonly Warning?: string
  readonly Data?: string
  readonly File?: FileJson
  readonly Error?: string
}

interface FileJson {
  readonly Path: string
  readonly Type: string
  readonly Size: number
  readonly ModifiedAt: string
}

export interface BackupJson {
  readonly ID: string
  readonly CreatedAt: string
  readonly Hostname: string
  readonly Type: string
  readonly Size?: number
  readonly Origin?: string
  readonly Current?: boolean
}

const backupForm: ListForm = {
  typeName: '*formatter.backupContext',
  headings: {
    ID: 'ID',
    CreatedAt: 'CREATED AT',
    Time: 'TIME',
    CreatedSince: 'CREATED',
    Node: 'NODE',
    Type: 'TYPE',
    Size: 'SIZE',
    Origin: 'ORIGIN',
  },
  table:
    'table {{.ID}}\t{{.CreatedAt}}\t{{.CreatedSince}}\t{{.Node}}\t{{.Type}}\t{{.Size}}\t{{.Origin}}',
}

const fileForm: ListForm = {
  typeName: '*formatter.backupFileContext',
  headings: { Type: 'TYPE', Size: 'SIZE', ModifiedAt: 'MODIFIED AT', Path: 'PATH' },
  table: 'table {{.Type}}\t{{.Size}}\t{{.ModifiedAt}}\t{{.Path}}',
}

/** A backup can have millions of files, so a longer list is printed in parts. */
const filesPerPart = 2000
/** Without a terminal, a job prints its progress this often. */
const logEveryMs = minuteMs

/** The flags of `volume restore` that exclude each other. */
const exclusions = {
  undo: ['from', 'output', 'path', 'target', 'verify'],
  verify: ['output', 'from', 'path'],
  from: ['output'],
}

export async function backUpVolume(context: CommandContext): Promise<undefined> {
  for await (const _ of follow(context, 'backup', acceptanceQuery(context)));
  return undefined
}

export async function forgetBackups(context: CommandContext): Promise<undefined> {
  for await (const _ of follow(context, 'forget'));
  return undefined
}

export async function listBackups(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  if (flags.isOn('files')) return await listFiles(context)
  if (args.length > 1 || flags.isSet('path')) {
    throw exitError('a backup ID and --path select the files to list; add --files', 1)
  }
  const query = await queryOf(context)
  const { headers, body } = await api.stream('GET', pathOf(context, 'backups'), { query })
  const backups: readonly BackupJson[] = JSON.parse(Buffer.from(await readBytes(body)).toString())
  for (const warning of new URLSearchParams(headers['skep-warnings']).values()) {
    writeWarning(io, warning)
  }
  writeBackups(context, backups)
  return undefined
}

async function listFiles(context: CommandContext): Promise<undefined> {
  const { flags, io } = context
  const rowOf = ({ Path, Type, Size, ModifiedAt }: FileJson): ListRow => ({
    fields: {
      // A container chooses the names, and --quiet and templates print their fields unchanged.
      Path: sanitizeText(Path) === Path ? Path : printableJson(Path),
      Type,
      Size: Type === 'file' ? formatDecimalBytes(Size) : '',
      ModifiedAt: formatUtc(ModifiedAt),
    },
  })
  const chosen = flags.text('format') || (flags.isOn('quiet') ? '{{.Path}}' : '')
  const format = listFormat(fileForm, { format: chosen, isQuiet: false })
  const files: FileJson[] = []
  const progress: ListProgress = { hasHeading: false, widths: [] }
  const writePart = (): Promise<void> => {
    const rows = files
      .splice(0)

      .map(rowOf)
    writeList(io.stdout, { form: fileForm, format, rows, progress })
    return io.stdout.drained()
  }
  for await (const { File } of follow(context, 'files', { path: flags.all('path') })) {
    if (File !== undefined && files.push(File) >= filesPerPart) await writePart()
  }
  await writePart()
  return undefined
}

/** Lists backups of a volume or of the cluster state, in reverse order. */
export function writeBackups({ flags, io }: CommandContext, backups: readonly BackupJson[]): void {
  const ageOf = (ms: number): string =>
    ms < -minuteMs ? 'In the future' : `${formatHumanDuration(ms)} ago`
  const rowOf = ({
    ID,
    CreatedAt,
    Hostname,
    Type,
    Size,
    Origin = 'N/A',
    Current,
  }: BackupJson): ListRow => ({
    fields: {
      ID: ID.slice(0, 8),
      CreatedAt: formatUtc(CreatedAt),
      Time: CreatedAt,
      CreatedSince: ageOf(io.now() - (parseTime(CreatedAt) ?? 0)),
      Node: Hostname,
      Type,
      Size: Size === undefined ? 'N/A' : formatDecimalBytes(Size),
      Origin: Current === true ? `${Origin} (current)` : Origin,
    },
  })
  const how = { format: flags.text('format'), isQuiet: flags.isOn('quiet') }
  const rows = backups.map(rowOf).reverse()
  writeList(io.stdout, { form: backupForm, format: listFormat(backupForm, how), rows })
}

export async function restoreVolume(context: CommandContext): Promise<undefined> {
  const { flags, io } = context
  checkRestoreFlags(context)
  const file = flags.text('output')
  const selection = { from: flags.all('from').at(-1), path: flags.all('path') }
  const suffix = flags.isSet('from', 'path') ? '-selection' : ''
  const download = async function* (): AsyncGenerator<Uint8Array> {
    // The command may share a small machine with the job. It ends with the download.
    preferMemoryToSpeed()
    collectEagerly()
    for await (const { Data } of follow(context, `download${suffix}`, selection)) {
      if (Data === undefined) continue
      noteBuffer(3 * Data.length)
      yield Buffer.from(Data, 'base64')
    }
  }
  if (!flags.isSet('output')) {
    const action = ['undo', 'verify'].find(flags.isOn) ?? `restore${suffix}`
    for await (const _ of follow(context, action, selection));
  } else if (file === '' || (file === '-' && io.stdout.isTty)) {
    throw exitError('--output needs a file name, or "-" with a redirected standard output', 1)
  } else if (file !== '-') await io.saveFile(file, download())
  else await copyBytes(download(), io.stdout)
  return undefined
}

function checkRestoreFlags({ args, flags }: CommandContext): void {
  const given = flags
    .given()
    .flatMap(({ name, kind }) => (kind !== 'bool' || flags.isOn(name) ? name : []))
  for (const [name, others] of Object.entries(exclusions)) {
    const other = others.find((each) => given.includes(each))
    if (other === undefined || !given.includes(name)) continue
    throw exitError(`--${name} and --${other} cannot be used together`, 1)
  }
  if (flags.isOn('undo') && args.length > 1) {
    throw exitError(`--undo undoes the last restore, and needs no backup; omit ${args[1]}`, 1)
  }
}

async function* follow(
  context: CommandContext,
  action: string,
  more: Query = {},
): AsyncGenerator<MessageJson> {
  const { args, io } = context
  const output = action.startsWith('download') || action === 'files' ? io.stderr : io.stdout
  const query = { ...(await queryOf(context)), ...more, backup: args[1] }
  yield* followJob(context, { path: pathOf(context, action), query, output })
}

/** Starts a job, prints its messages, and yields them. */
export async function* followJob(
  { api, args, io }: CommandContext,
  job: {
    readonly path: string
    readonly query: Query
    readonly output: CommandContext['io']['stdout']
  },
): AsyncGenerator<MessageJson> {
  const { path, query, output } = job
  const write = progressWriter(output, { isQuiet: false })
  const { body } = await api.stream('POST', path, { query }).catch((error: unknown) => {
    if (!hasCode(error, 'not-found') || !isMissingRoute(error)) throw error
    throw exitError(
      'the manager runs an older agent that does not support this request; run "agent upgrade"',
      1,
    )
  })
  let shownAtMs = io.now()
  for await (const { value } of readJsonLines<MessageJson>(withRemedy(body))) {
    const { Status, Current = 0, Total = 0, Message } = value
    if (value.Error !== undefined) throw exitError(value.Error, 1)
    yield value
    if (value.Warning !== undefined) writeWarning(io, value.Warning)
    if (Message !== undefined) write({ id: '', message: Message })
    if (Status === undefined || (!output.isTty && io.now() - shownAtMs < logEveryMs)) continue
    shownAtMs = io.now()
    const sizes = [Current, Total]
      .filter((size) => size > 0)
      .map((size) => formatDecimalBytes(size))
    const action = `${Status} ${sizes.join(' of ')}`
    // Scripts read the standard output.
    if (output.isTty) write({ id: args[0] ?? '', action })
    else writeLine(io.stderr, action.trim())
  }
}

async function* withRemedy(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  try {
    yield* body
  } catch (error) {
    const text = `the job was interrupted: ${reasonOf(error)}; check "agent status", and repeat the command`
    throw exitError(text, 1)
  }
}

function pathOf({ args: [name = ''] }: CommandContext, action: string): string {
  if (name === '') throw exitError('the name of the volume is empty', 1)
  return `/skep/volumes/${encodeURIComponent(name)}/${action}`
}

async function queryOf(context: CommandContext): Promise<Query> {
  const { flags } = context
  const target = flags.isSet('target') ? flags.text('target') : undefined
  // The managers remember the names of removed boxes, whose backups still exist.
  const node = await nodeQuery(context).catch((error: unknown) => {
    if (!hasCode(error, 'not-found')) throw error
    return { node: flags.text('node') }
  })
  return { ...node, target }
}
