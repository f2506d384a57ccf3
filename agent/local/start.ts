// Implements `start`, which starts a stopped agent as it ran before: in the background
// with its stored flags, or through its boot service. It never installs a service.

import { CodedError } from '../../core/base/error.ts'
import { defaultSocket, defaultStateDirectory } from '../base/daemon-flags.ts'
import { isListening } from '../base/sockets.ts'
import { bootService } from '../daemon/boot-service.ts'
import { isServiceForeign } from '../daemon/find-daemon.ts'
import { logPathIn } from '../daemon/log-file.ts'
import { loadStartFlags } from '../daemon/start-flags.ts'
import { startInBackground } from '../daemon/unit-installer.ts'
import { hasIdentity } from '../keys/identity.ts'
import {
  awaitDaemon,
  type DaemonFlagValues,
  daemonCommand,
  type EnsureDaemonOptions,
} from './ensure-daemon.ts'

export interface StartOptions extends Pick<EnsureDaemonOptions, 'flags' | 'clock' | 'say'> {
  /** Parses the words that follow "agent daemon". */
  readonly parse: (words: readonly string[]) => DaemonFlagValues
}

/**
 * Returns the path of the agent's socket. Throws `failed-precondition` if there is nothing to start,
 * and `unavailable` if the start fails.
 */
export async function startAgent({
  flags: given,
  parse,
  clock,
  say,
}: StartOptions): Promise<string> {
  const stateDirectory = given['state-dir'] ?? defaultStateDirectory
  const stored = loadStartFlags(stateDirectory)
  const flags = { ...given, ...parse(stored ?? []), 'state-dir': stateDirectory }
  const socketPath = (flags.socket ?? defaultSocket).replace(/^unix:\/\//, '')
  const finish = (line: string): string => {
    say(line)
    return socketPath
  }
  if (await isListening(socketPath)) return finish('The agent is already running.')
  const logPath = logPathIn(stateDirectory)
  if (stored !== undefined) {
    const pid = startInBackground(daemonCommand(flags), logPath)
    await awaitDaemon(pid, { socketPath, logPath, clock })
    return finish(`Started the agent in the background. It logs to ${logPath}.`)
  }
  const service = bootService()
  const isForeign = given['state-dir'] !== undefined && isServiceForeign(stateDirectory)
  if (service?.isInstalled() !== true || isForeign) {
    const text = (await hasIdentity(stateDirectory))
      ? `the agent of ${stateDirectory} has no system service, and its flags are unknown: run "agent daemon" with the flags that it had before`
      : `no agent is set up in ${stateDirectory}: check --state-dir, or run "agent init" to create a cluster, or "agent join TOKEN" to join one`
    throw new CodedError('failed-precondition', text)
  }
  if (process.getuid?.() !== 0) {
    throw new CodedError(
      'forbidden',
      `only root can start ${service.name}: run the command as root`,
    )
  }
  service.start()
  await awaitDaemon(service, { socketPath, logPath, clock })
  return finish(`Started the agent as ${service.name}.`)
}
