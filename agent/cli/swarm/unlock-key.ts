// Implements `swarm unlock-key` and `unlock`. With autolock enabled, a manager needs the unlock key
// after every restart.

import { CodedError } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { promptForSecret, writeLine } from '../messages.ts'
import { getCluster, updateCluster } from './cluster-spec.ts'

export async function showUnlockKey(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const isQuiet = flags.isOn('quiet')
  if (flags.isOn('rotate')) {
    const cluster = await getCluster(api)
    if (cluster.Spec?.EncryptionConfig?.AutoLockManagers !== true) {
      throw exitError('cannot rotate because autolock is not turned on', 1)
    }
    await updateCluster(api, cluster, { spec: cluster.Spec, rotate: 'ManagerUnlockKey' })
    if (!isQuiet) writeLine(io.stdout, 'Successfully rotated manager unlock key.')
  }
  const key = await getUnlockKey(api)
  if (key === '') throw exitError('no unlock key is set', 1)
  if (isQuiet) writeLine(io.stdout, key)
  else writeUnlockText(io.stdout, key)
  return undefined
}

async function getUnlockKey(api: ApiClient): Promise<string> {
  try {
    return (await api.get<{ readonly UnlockKey?: string }>('/swarm/unlockkey')).UnlockKey ?? ''
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    throw exitError(`could not fetch unlock key: ${error.message}`, 1)
  }
}

/** Prints the unlock key with instructions. Prints nothing if autolock is disabled. */
export async function writeUnlockKey({ api, io }: CommandContext): Promise<void> {
  const key = await getUnlockKey(api)
  if (key !== '') writeUnlockText(io.stdout, key)
}

function writeUnlockText(output: CliOutput, key: string): void {
  writeLine(
    output,
    `To unlock a swarm manager after it restarts, run the \`agent unlock\`\ncommand and provide the following key:\n\n    ${key}\n\nRemember to store this key in a password manager, since without it you\nwill not be able to restart the manager.`,
  )
}

/**
 * Implements `unlock`. It prompts for the key on a terminal, and otherwise reads one line from
 * standard input.
 */
export async function unlockSwarm({ api, io }: CommandContext): Promise<undefined> {
  const info = await api.get<InfoJson>('/info')
  const state = info.Swarm?.LocalNodeState ?? 'inactive'
  if (state === 'inactive') throw exitError('Error: This node is not part of a swarm', 1)
  if (state !== 'locked') throw exitError('Error: swarm is not locked', 1)
  const key = await askForKey(io, 'Enter unlock key: ')
  await api.post('/swarm/unlock', { body: { UnlockKey: key } })
  return undefined
}

/**
 * Reads an encryption key from the terminal or from a pipe. On a terminal, the typed characters are
 * not shown.
 */
export async function askForKey(io: CliIo, question: string): Promise<string> {
  await io.forbidCoreDumps?.()
  if (!io.stdin.isTty) return (await io.stdin.readLine()).trim()
  return (await promptForSecret(io, question)).trim()
}
