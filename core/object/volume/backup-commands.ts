// Formats the commands that messages suggest for the backups of a volume or of the cluster state.

import { shellWord } from '../../base/shell-word.ts'
import { stateRepository } from './state-backup.ts'

/** `name` is a volume, a directory or `stateRepository`. `node` selects one of several volumes. */
export function backupCommand(name: string, flag?: string, node?: string): string {
  if (name === stateRepository) return `agent backup ${flag ?? '--now'}`
  return volumeCommand(flag === undefined ? 'backup' : `backup ${flag}`, name, node)
}

export function forgetCommand(name: string, backup: string, node?: string): string {
  const start =
    name === stateRepository ? 'agent backup --forget' : volumeCommand('forget', name, node)
  return `${start} ${shellWord(backup)}`
}

export function volumeCommand(words: string, name: string, node?: string): string {
  return `agent volume ${words} ${node === undefined ? '' : `--node ${shellWord(node)} `}${shellWord(name)}`
}
