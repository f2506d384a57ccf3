// Implements `backup`, which saves the cluster state to an encrypted file, and `restore`, which
// creates a manager from that file. A backup contains neither volume data nor images.

import { decodeTextFile } from '../../../core/base/text-file.ts'
import { readBytes } from '../../../net/base/streams.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { invalid } from '../flags/invalid.ts'
import { askForKey } from './unlock-key.ts'

const keyHeader = 'skep-key'

export async function backupSwarm({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [path] = args
  if (path === undefined)
    throw invalid('give a FILE to write, or one of --schedule, --now and --show')
  const keyFile = flags.text('key-file')
  const key = keyFile === '' ? '' : await readKeyFile(io, keyFile)
  let size = 0
  let made: string | undefined
  await io.writeFile(path, async () => {
    const answer = await api.stream('POST', '/skep/backup', { headers: keyHeaders(key) })
    const bytes = await readBytes(answer.body)
    made = answer.headers[keyHeader]
    size = bytes.length
    return bytes
  })
  io.stdout.write(
    `Saved the cluster state to ${path} (${size} bytes).\nThe backup contains neither volume data nor images. Back up your volumes separately.\nMake a new backup after you add or remove a node, and after "agent ca --rotate".\n`,
  )
  if (made !== undefined) {
    io.stdout.write(
      `\nYou need this key to restore the backup. The key is not stored anywhere else:\n\n    ${made}\n\n` +
        `Store the key separately from the backup. To use your own key instead, pass --key-file.\n`,
    )
  } else if (key === '')
    io.stdout.write("You need the cluster's unlock key to restore the backup.\n")
  return undefined
}

/** `stored` is a backup that was read from a backup target. Without it, the argument is a file. */
export async function restoreSwarm(
  { api, args, flags, io }: CommandContext,
  stored?: Uint8Array,
): Promise<undefined> {
  const bytes = stored ?? (await io.readFile(args[0] ?? ''))
  await checkEmpty(api)
  const key = await readBackupKey({ flags, io })
  const advertise = flags.text('advertise-addr')
  const nodeId = await api.post<string>('/skep/restore', {
    body: bytes,
    headers: keyHeaders(key),
    query: {
      advertise: advertise === '' ? undefined : advertise,
      force: flags.isSet('force') && flags.isOn('force') ? '1' : undefined,
    },
  })
  const lines = [
    `Restored the cluster state. This machine (node ${nodeId}) is now the only manager.`,
    'All changes since the backup are lost. If you removed a node or replaced a key or token since then, do so again.',
    'Nodes that this machine can reach reconnect automatically, and the other former managers return as workers.',
    'A node that joined after the backup needs "agent node readmit ID" here. If "agent ca --rotate" was run after the backup, each node needs "agent join --readmit TOKEN". A node keeps its ID, volumes and images.',
    'Run "agent status" here and on each node that does not reconnect. It names the command that the node needs.',
    'The machine on which the backup was made must not run again. If it is still running, stop it.',
  ]
  io.stdout.write(`${lines.join('\n')}\n`)
  return undefined
}

/** Reads the key from --key-file, or else asks for it. */
export function readBackupKey({
  flags,
  io,
}: Pick<CommandContext, 'flags' | 'io'>): Promise<string> {
  const keyFile = flags.text('key-file')
  return keyFile === ''
    ? askForKey(io, 'Enter the encryption key of the backup: ')
    : readKeyFile(io, keyFile)
}

/**
 * Throws if the node is already part of a cluster. This check runs before the user is asked for the
 * backup's encryption key.
 */
async function checkEmpty(api: ApiClient): Promise<void> {
  const info = await api.get<InfoJson>('/info')
  if ((info.Swarm?.LocalNodeState ?? 'inactive') === 'inactive') return
  throw exitError(
    'this node is part of a cluster, perhaps from an earlier restore: restore on another machine, add --verify to only test the backup, or, to ERASE the cluster state on this one, run "agent leave --force" first',
    1,
  )
}

function keyHeaders(key: string): Readonly<Record<string, string>> {
  return key === '' ? {} : { [keyHeader]: key }
}

export async function readKeyFile(io: CliIo, path: string): Promise<string> {
  const key = decodeTextFile(await io.readFile(path, 1_024)).trim()
  if (/^SWMKEY-1-\S+$/.test(key)) return key
  throw invalid(
    `--key-file ${path}: the file must contain a key of the form SWMKEY-1-..., as printed by "agent swarm unlock-key -q"`,
  )
}
