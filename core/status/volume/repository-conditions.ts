// Reports what the latest job found in the repository of a volume or of the cluster state: warnings,
// a drastic shrink, and backups that no retention removes.

import { backupCommand, forgetCommand, volumeCommand } from '../../object/volume/backup-commands.ts'
import type { BackupSurvey } from '../../object/volume/backup-survey.ts'
import { stateRepository } from '../../object/volume/state-backup.ts'
import { formatChoices } from '../choices.ts'
import type { FoundCondition } from '../condition.ts'
import { asSentence, formatBytes, formatCount, formatNames } from '../wording.ts'

export interface RepositoryFacts {
  /** The name of the volume, or `stateRepository`. */
  readonly name: string
  /** The node that commands must name, if several nodes have such a volume. */
  readonly node?: string | undefined
  readonly isDump?: boolean
  readonly survey: BackupSurvey | undefined
  readonly warnings: readonly string[]
  readonly sinceMs: number
}

type Finding = Pick<FoundCondition, 'title' | 'message' | 'help' | 'command' | 'isNote'>
type Check = (facts: RepositoryFacts, subject: string) => Finding | undefined

const checks: Readonly<Record<string, Check>> = {
  warning: ({ name, node, warnings }, subject) =>
    warnings.length === 0
      ? undefined
      : {
          title: `${subject} has a warning about its backups`,
          message: `${subject} has a warning about its backups: ${warnings.map(asSentence).join(' ')}`,
          help: 'Correct the cause, and then make a new backup:',
          command: backupCommand(name, undefined, node),
        },
  shrink: ({ name, node, isDump, survey }, subject) => {
    const id = survey?.beforeShrink
    if (id === undefined) return undefined
    const restore =
      name === stateRepository
        ? 'agent restore --target FILE'
        : volumeCommand(isDump ? 'restore --output FILE' : 'restore', name, node)
    return {
      title: `${subject} has shrunk drastically`,
      message: `${subject} was emptied or has shrunk drastically since backup ${id}, which is kept for a week.`,
      help: formatChoices([
        `If data was lost, get it back with "${restore} ${id}".`,
        `If the change was intended, dismiss this problem with "${backupCommand(name, '--accept-shrink', node)}".`,
      ]),
    }
  },
  origins: ({ name, node, survey }, subject) => {
    const origins = (survey?.others ?? []).map(
      ({ origin, count, sizeBytes }) =>
        `${origin} (${formatCount(count, 'backup')} of up to ${formatBytes(sizeBytes)})`,
    )
    if (origins.length === 0) return undefined
    return {
      title: `${subject} has backups of other origins`,
      message: `${subject} has backups of other origins, which its retention does not remove: ${formatNames(origins)}. They come from earlier data, an older agent or another cluster.`,
      help: formatChoices([
        'To keep the data, do nothing.',
        `If no site needs an origin any more, DELETE its backups with "${forgetCommand(name, 'ORIGIN', node)}".`,
      ]),
      isNote: true,
    }
  },
  deletions: ({ survey }, subject) =>
    survey?.isDeletionForbidden === true
      ? {
          title: `${subject} keeps all its backups`,
          message: `${subject} has a backup target that forbids deletions, so old backups are never removed.`,
          help: 'Allow deletions, or remove old backups with restic and other credentials.',
          isNote: true,
        }
      : undefined,
}

export function findRepositoryConditions(facts: RepositoryFacts): FoundCondition[] {
  const { name, node = '', sinceMs } = facts
  const subject = name === stateRepository ? 'The cluster state' : name
  return Object.entries(checks).flatMap(([key, check]) => {
    const finding = check(facts, subject)
    if (finding === undefined) return []
    const id = `backup-repository:${key}:${node}:${name}`
    return {
      id,
      kind: 'backup-repository',
      subject,
      sinceMs,
      isUrgent: false,
      follows: [],
      ...finding,
    }
  })
}
