// Chooses what `backup` does, and implements the forms that manage the scheduled backups of the
// cluster state.

import { formatUtc } from '../../../core/base/time.ts'
import { describeRetention, parseRetention } from '../../../core/object/volume/storage-labels.ts'
import { type CommandContext, exitError, isListVerb } from '../command.ts'
import { acceptanceQuery } from '../flags/acceptance-flags.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { writeWarning, writeWarnings } from '../messages.ts'
import { type ListForm, writeFormatted } from '../output/list.ts'
import { type BackupJson, writeBackups } from '../volumes/volume-backups.ts'
import { backupSwarm, readKeyFile } from './backup.ts'

type ScheduleJson = Partial<
  Readonly<Record<'Schedule' | 'Target' | 'Keep' | 'SucceededAt' | 'DueAt' | 'Error', string>>
>

interface JobJson {
  readonly ID?: string
  readonly Backups?: readonly BackupJson[]
  readonly Messages?: readonly string[]
  readonly Warnings?: readonly string[]
}

const path = '/skep/backup/schedule'

const scheduleForm: ListForm = {
  typeName: '*backup.scheduleContext',
  headings: {
    Schedule: 'SCHEDULE',
    Target: 'TARGET',
    Keep: 'KEEP',
    SucceededAt: 'LAST BACKUP',
    DueAt: 'NEXT BACKUP',
    Error: 'ERROR',
  },
  table: 'table {{.Schedule}}\t{{.Target}}\t{{.Keep}}\t{{.SucceededAt}}\t{{.DueAt}}\t{{.Error}}',
}

const changeFlags = [
  'accept-shrink',
  'forget',
  'keep',
  'new-repository',
  'now',
  'schedule',
  'target',
]

export async function runBackupCommand(context: CommandContext): Promise<undefined> {
  const { args, flags } = context
  const [word] = args
  const isChange = flags.isSet(...changeFlags, 'key-file')
  if (word === undefined && flags.isSet('show') && !isChange) return showSchedule(context)
  if (word === 'inspect' || word === 'show' || isListVerb(word)) {
    if (isChange || flags.isSet('show')) {
      throw exitError(`"${word}" accepts only --format: write ./${word} for a file of that name`, 1)
    }
    return isListVerb(word) ? listStoredBackups(context) : showSchedule(context)
  }
  if (flags.isSet('format')) throw exitError('--format requires ls, inspect or --show', 125)
  return flags.isSet(...changeFlags, 'show') ? scheduleBackups(context) : backupSwarm(context)
}

async function listStoredBackups(context: CommandContext): Promise<undefined> {
  const answer = context.api.get<JobJson>('/skep/backup/stored')
  const { Backups = [], Warnings = [] } = await explainOldAgent(answer, '"agent backup ls"')
  for (const warning of Warnings) writeWarning(context.io, warning)
  writeBackups(context, Backups)
  return undefined
}

async function scheduleBackups(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const isChange = flags.isSet('schedule', 'target', 'keep')
  const isEnd = flags.text('schedule') === 'off'
  const isRun =
    isChange || (flags.isSet('accept-shrink', 'new-repository') && !flags.isSet('show', 'key-file'))
  const isAlone = flags.given().length === 1
  if (args.length > 0 || ((isEnd || !isRun || flags.isSet('forget')) && !isAlone)) {
    const text =
      '--schedule, --target and --keep cannot be combined with FILE, and --forget, --now, --show and "--schedule off" must be used alone'
    throw exitError(text, 1)
  }
  if (isEnd) {
    await api.delete(path)
    io.stdout.write(
      'Ended the scheduled backups of the cluster state. Stored backups are kept.\nKeep their key, because a new schedule gets another one.\n',
    )
    return undefined
  }
  if (isChange) await setSchedule(context)
  const [action, query] = flags.isSet('forget')
    ? ['forget', { backup: flags.text('forget') }]
    : ['run', acceptanceQuery(context)]
  const { ID, Messages, Warnings } = await api.post<JobJson>(`/skep/backup/${action}`, { query })
  for (const warning of Warnings ?? []) writeWarning(io, warning)
  for (const message of Messages ?? []) io.stdout.write(`${message}\n`)
  if (ID !== undefined) io.stdout.write(`Stored the cluster state as backup ${ID.slice(0, 8)}.\n`)
  return undefined
}

async function setSchedule({ api, flags, io }: CommandContext): Promise<void> {
  const body = {
    Schedule: flags.text('schedule'),
    Target: flags.text('target'),
    Keep: flags.text('keep'),
    Key: flags.isSet('key-file') ? await readKeyFile(io, flags.text('key-file')) : '',
  }
  const { Key, ...answer } = await api.post<{ readonly Key?: string } & JobJson>(path, { body })
  writeWarnings(io, answer)
  io.stdout.write(
    'Scheduled the backups of the cluster state. They contain neither volume data nor images.\n',
  )
  if (body.Keep !== '') io.stdout.write(`These backups are kept: ${spelledOut(body.Keep)}.\n`)
  if (Key === undefined) return
  io.stdout.write(
    `\nYou need this key and the contents of the target's secret to restore a backup. The key is not shown again:\n\n    ${Key}\n\nKeep both outside the cluster, for example in a password manager.\n\n`,
  )
}

async function showSchedule({ api, flags, io }: CommandContext): Promise<undefined> {
  const json = await api.get<ScheduleJson>(path)
  if (json.Schedule === undefined) {
    throw exitError('the cluster state has no backup schedule: set one with --schedule CRON', 1)
  }
  if (flags.text('format') !== '') {
    const fields = { SucceededAt: '', DueAt: '', Error: '', ...json }
    writeFormatted(io.stdout, {
      form: scheduleForm,
      format: flags.text('format'),
      rows: [{ fields }],
    })
    return undefined
  }
  const timeOf = (time?: string): string | undefined => time && formatUtc(time)
  const rows = [
    ['Schedule:', json.Schedule],
    ['Target:', json.Target],
    ['Keep:', json.Keep && `${json.Keep} (${spelledOut(json.Keep)})`],
    ['Last backup:', timeOf(json.SucceededAt) ?? 'none'],
    ['Next backup:', timeOf(json.DueAt)],
    ['Error:', json.Error],
  ] as const
  for (const [name, value] of rows) if (value) io.stdout.write(`${name.padEnd(13)}${value}\n`)
  return undefined
}

function spelledOut(retention: string): string {
  return describeRetention(parseRetention(retention))
}
