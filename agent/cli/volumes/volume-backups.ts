// Implements `volume backup`, `volume backups`, `volume forget` and `volume restore`.

import { formatHumanDuration, minuteMs, parseTime } from '../../../core/base/time.ts'
import { readBytes } from '../../../net/base/streams.ts'
import type { Query } from '../api.ts'
import { type CommandContext, exitError } from '../command.ts'
import { copyBytes } from '../containers/conversation.ts'
import { acceptanceQuery } from '../flags/acceptance-flags.ts'
import { readJsonLines } from '../json-lines.ts'
import { writeWarning } from '../messages.ts'
import { type ListForm, type ListRow, listFormat, writeList } from '../output/list.ts'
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
  readonly Error?: string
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

export async function backUpVolume(context: CommandContext): Promise<undefined> {
  for await (const _ of follow(context, 'backup', acceptanceQuery(context)));
  return undefined
}

export async function forgetBackups(context: CommandContext): Promise<undefined> {
  for await (const _ of follow(context, 'forget'));
  return undefined
}

export async function listBackups(context: CommandContext): Promise<undefined> {
  const { api, io } = context
  const query = await queryOf(context)
  const { headers, body } = await api.stream('GET', pathOf(context, 'backups'), { query })
  const backups: readonly BackupJson[] = JSON.parse(Buffer.from(await readBytes(body)).toString())
  for (const warning of new URLSearchParams(headers['skep-warnings']).values()) {
    writeWarning(io, warning)
  }
  writeBackups(context, backups)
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
      CreatedAt: `${CreatedAt.slice(0, 19).replace('T', ' ')} UTC`,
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
  const file = flags.text('output')
  if (!flags.isSet('output')) {
    for await (const _ of follow(context, flags.isOn('verify') ? 'verify' : 'restore'));
  } else if (flags.isOn('verify')) {
    throw exitError('--verify and --output cannot be used together', 1)
  } else if (file === '' || (file === '-' && io.stdout.isTty)) {
    throw exitError('--output needs a file name, or "-" with a redirected standard output', 1)
  } else if (file !== '-') await io.saveFile(file, follow(context, 'download'))
  else await copyBytes(follow(context, 'download'), io.stdout)
  return undefined
}

/** Starts a job, prints its messages, and yields its data. Progress is shown only on a terminal. */
async function* follow(
  context: CommandContext,
  action: string,
  more: Query = {},
): AsyncGenerator<Uint8Array> {
  const { api, args, io } = context
  const output = action === 'download' ? io.stderr : io.stdout
  const write = progressWriter(output, { isQuiet: false })
  const query = { ...(await queryOf(context)), ...more, backup: args[1] }
  const { body } = await api.stream('POST', pathOf(context, action), { query })
  for await (const { value } of readJsonLines<MessageJson>(body)) {
    const { Status, Current = 0, Total = 0, Message, Data } = value
    if (value.Error !== undefined) throw exitError(value.Error, 1)
    if (Data !== undefined) yield Buffer.from(Data, 'base64')
    if (value.Warning !== undefined) writeWarning(io, value.Warning)
    if (Message !== undefined) write({ id: '', message: Message })
    if (Status === undefined || !output.isTty) continue
    const sizes = [Current, Total]
      .filter((size) => size > 0)
      .map((size) => formatDecimalBytes(size))
    write({ id: args[0] ?? '', action: `${Status} ${sizes.join(' of ')}` })
  }
}

function pathOf({ args: [name = ''] }: CommandContext, action: string): string {
  if (name === '') throw exitError('the name of the volume is empty', 1)
  return `/skep/volumes/${encodeURIComponent(name)}/${action}`
}

async function queryOf(context: CommandContext): Promise<Query> {
  const { flags } = context
  const target = flags.isSet('target') ? flags.text('target') : undefined
  return { ...(await nodeQuery(context)), target }
}
