// The command table of `agent volume`. The commands match Docker's, but apply to all nodes.

import { atLeast, between, type CliCommand, exactly, none } from '../command.ts'
import { acceptanceFlags } from '../flags/acceptance-flags.ts'
import {
  confirmFlag,
  filterFlag,
  inspectFormatFlag,
  listFormatFlag,
} from '../flags/common-flags.ts'
import type { Flag } from '../flags/flags.ts'
import type { VolumeNameUse } from './short-names.ts'

const nodeFlag: Flag = {
  name: 'node',
  kind: 'string',
  help: 'Limit the command to this node (default: all nodes)',
}

const backupFlags: readonly Flag[] = [
  { name: 'node', kind: 'string', help: "Node to use (default: the volume's node)" },
  {
    name: 'target',
    kind: 'string',
    help: 'Secret that names the backup target (default: the label skep.backup.target, or "backup")',
  },
]

/** The commands that take the names of existing volumes. */
const effects: Readonly<Record<string, VolumeNameUse['effect']>> = {
  accept: 'changes',
  backup: 'changes',
  backups: 'reads',
  discard: 'deletes',
  forget: 'deletes',
  inspect: 'reads',
  mv: 'changes',
  restore: 'changes',
  rm: 'deletes',
}

const commands: readonly CliCommand[] = [
  {
    type: 'command',
    name: 'accept',
    usage: '[OPTIONS] VOLUME [VOLUME...]',
    short: 'Continue with the files that have replaced the data of a volume',
    arguments: atLeast(1),
    flags: [
      { name: 'node', kind: 'string', help: 'Node that has the volume, if there are several' },
    ],
    run: async (context) => (await import('./volumes.ts')).settleData(context, 'accept'),
  },
  {
    type: 'command',
    name: 'backup',
    usage: '[OPTIONS] VOLUME',
    short: 'Back up a volume now',
    arguments: exactly(1),
    flags: [...acceptanceFlags, ...backupFlags],
    run: async (context) => (await import('./volume-backups.ts')).backUpVolume(context),
  },
  {
    type: 'command',
    name: 'backups',
    aliases: ['backup ls', 'backup list'],
    usage: '[OPTIONS] VOLUME [BACKUP]',
    short: 'List the backups of a volume, or the files in a backup',
    arguments: between(1, 2),
    flags: [
      {
        name: 'files',
        kind: 'bool',
        help: 'List the files in BACKUP (default: the latest backup)',
      },
      { name: 'path', kind: 'list', help: 'With --files, list only this file or directory' },
      listFormatFlag,
      {
        name: 'quiet',
        short: 'q',
        kind: 'bool',
        help: 'Only display backup IDs, or paths with --files',
      },
      ...backupFlags,
    ],
    run: async (context) => (await import('./volume-backups.ts')).listBackups(context),
  },
  {
    type: 'command',
    name: 'create',
    usage: '[OPTIONS] [VOLUME]',
    short: 'Create a volume',
    arguments: between(0, 1),
    flags: [
      {
        name: 'driver',
        short: 'd',
        kind: 'string',
        help: 'Specify volume driver name',
        default: 'local',
      },
      { name: 'label', kind: 'labelList', help: 'Set metadata for a volume' },
      {
        name: 'opt',
        short: 'o',
        kind: 'map',
        help: 'Set driver specific options',
        default: 'map[]',
      },
      {
        name: 'node',
        kind: 'string',
        help: 'Node on which to create the volume (default: the current node)',
      },
    ],
    run: async (context) => (await import('./volumes.ts')).createVolume(context),
  },
  {
    type: 'command',
    name: 'discard',
    usage: '[OPTIONS] VOLUME [VOLUME...]',
    short: 'Delete data that was set aside',
    arguments: atLeast(1),
    flags: [
      { name: 'node', kind: 'string', help: 'Node that has the volume, if there are several' },
    ],
    run: async (context) => (await import('./volumes.ts')).settleData(context, 'discard'),
  },
  {
    type: 'command',
    name: 'forget',
    usage: '[OPTIONS] VOLUME BACKUP|ORIGIN',
    short: 'Delete one backup of a volume, or all backups of another origin',
    arguments: exactly(2),
    flags: backupFlags,
    run: async (context) => (await import('./volume-backups.ts')).forgetBackups(context),
  },
  {
    type: 'command',
    name: 'inspect',
    usage: '[OPTIONS] VOLUME [VOLUME...]',
    short: 'Display detailed information on one or more volumes',
    arguments: atLeast(1),
    flags: [inspectFormatFlag, nodeFlag],
    run: async (context) => (await import('./volumes.ts')).inspectVolumes(context),
  },
  {
    type: 'command',
    name: 'ls',
    aliases: ['list'],
    usage: '[OPTIONS]',
    short: 'List volumes and pinned directories',
    arguments: none,
    flags: [
      { name: 'quiet', short: 'q', kind: 'bool', help: 'Only display volume names' },
      {
        name: 'size',
        short: 's',
        kind: 'bool',
        help: 'Display volume sizes (slow for volumes with many files)',
      },
      listFormatFlag,
      { ...filterFlag, help: 'Provide filter values (e.g. "dangling=true")' },
      nodeFlag,
    ],
    run: async (context) => (await import('./volumes.ts')).listVolumes(context),
  },
  {
    type: 'command',
    name: 'mv',
    aliases: ['move'],
    usage: '[OPTIONS] VOLUME [NODE]',
    short: 'Move a volume and its tasks to another node',
    arguments: between(1, 2),
    flags: [
      { name: 'cancel', kind: 'bool', help: 'Abandon the move that is in progress' },
      { name: 'detach', short: 'd', kind: 'bool', help: 'Exit without waiting for the move' },
      {
        name: 'force',
        short: 'f',
        kind: 'bool',
        help: 'Start from the copy on NODE, and LOSE THE CHANGES since its last update',
      },
      { name: 'from', kind: 'string', help: 'Source node, if several nodes have such a volume' },
    ],
    run: async (context) => (await import('./volume-move.ts')).moveVolume(context),
  },
  {
    type: 'command',
    name: 'prune',
    usage: '[OPTIONS]',
    short: 'Remove unused local volumes',
    arguments: none,
    flags: [
      {
        name: 'all',
        short: 'a',
        kind: 'bool',
        help: 'Remove all unused volumes, not just anonymous ones',
      },
      { name: 'filter', kind: 'filter', help: 'Provide filter values (e.g. "label=<label>")' },
      { ...confirmFlag, short: 'f' },
      nodeFlag,
    ],
    run: async (context) => (await import('./volumes.ts')).pruneVolumes(context),
  },
  {
    type: 'command',
    name: 'restore',
    usage: '[OPTIONS] VOLUME [BACKUP]',
    short: 'Restore, test or download a backup of a volume',
    arguments: between(1, 2),
    flags: [
      {
        name: 'output',
        short: 'o',
        kind: 'string',
        help: 'Write the backup to a file ("-" for standard output) instead of restoring it',
      },
      {
        name: 'from',
        kind: 'string',
        help: 'Use the backups of this other volume, or this data that was set aside',
      },
      {
        name: 'path',
        kind: 'list',
        help: "Restore only this file or directory, relative to the volume's root",
      },
      { name: 'undo', kind: 'bool', help: 'Put back the files that the last restore replaced' },
      { name: 'verify', kind: 'bool', help: 'Test the backup without changing the volume' },
      ...backupFlags,
    ],
    run: async (context) => (await import('./volume-backups.ts')).restoreVolume(context),
  },
  {
    type: 'command',
    name: 'rm',
    aliases: ['remove'],
    usage: '[OPTIONS] VOLUME [VOLUME...]',
    short: 'Remove one or more volumes, or release pinned directories',
    arguments: atLeast(1),
    flags: [
      {
        name: 'force',
        short: 'f',
        kind: 'bool',
        help: 'Force the removal of one or more volumes, even if their node or disk is unavailable',
      },
      nodeFlag,
    ],
    run: async (context) => (await import('./volumes.ts')).removeVolumes(context),
  },
]

export const volumeCommands: readonly CliCommand[] = commands.map((command) => {
  const effect = effects[command.name]
  if (effect === undefined) return command
  const use = { effect, isList: command.arguments.max === undefined }
  const run: CliCommand['run'] = async (context) =>
    command.run(await (await import('./short-names.ts')).withVolumeNames(context, use))
  return { ...command, run }
})
