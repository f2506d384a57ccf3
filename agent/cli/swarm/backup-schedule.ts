// Implements the flags of `backup` that manage the scheduled backups of the cluster state.

import { type CommandContext, exitError } from '../command.ts'
import { acceptanceQuery } from '../flags/acceptance-flags.ts'
import { readKeyFile } from './backup.ts'

type ScheduleJson = Partial<
  Readonly<Record<'Schedule' | 'Target' | 'Keep' | 'SucceededAt' | 'DueAt' | 'Error', string>>
>

interface JobJson {
  readonly ID?: string
  readonly Messages?: readonly string[]
  readonly Warnings?: readonly string[]
}

const path = '/skep/backup/schedule'

export async function scheduleBackups(context: CommandContext): Promise<undefined> {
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
  if (flags.isSet('show')) return await showSchedule(context)
  if (isEnd) {
    await api.delete(path)
    io.stdout.write('Ended the scheduled backups of the cluster state. Stored backups are kept.\n')
    return undefined
  }
  if (isChange) await setSchedule(context)
  const [action, query] = flags.isSet('forget')
    ? ['forget', { backup: flags.text('forget') }]
    : ['run', acceptanceQuery(context)]
  const { ID, Messages, Warnings } = await api.post<JobJson>(`/skep/backup/${action}`, { query })
  for (const warning of Warnings ?? []) io.stderr.write(`WARNING: ${warning}\n`)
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
  const { Key } = await api.post<{ readonly Key?: string }>(path, { body })
  io.stdout.write(
    'Scheduled the backups of the cluster state. They contain neither volume data nor images.\n',
  )
  if (Key === undefined) return
  io.stdout.write(
    `\nYou need this key and the contents of the target's secret to restore a backup. The key is not shown again:\n\n    ${Key}\n\nKeep both outside the cluster, for example in a password manager.\n\n`,
  )
}

async function showSchedule({ api, io }: CommandContext): Promise<undefined> {
  const json = await api.get<ScheduleJson>(path)
  if (json.Schedule === undefined) {
    throw exitError('the cluster state has no backup schedule: set one with --schedule CRON', 1)
  }
  const timeOf = (time?: string): string | undefined =>
    time && `${time.slice(0, 19).replace('T', ' ')} UTC`
  const rows = [
    ['Schedule:', json.Schedule],
    ['Target:', json.Target],
    ['Keep:', json.Keep],
    ['Last backup:', timeOf(json.SucceededAt) ?? 'none'],
    ['Next backup:', timeOf(json.DueAt)],
    ['Error:', json.Error],
  ] as const
  for (const [name, value] of rows) if (value) io.stdout.write(`${name.padEnd(13)}${value}\n`)
  return undefined
}
