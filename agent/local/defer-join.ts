// Implements `agent join --defer`, which stores a join request and returns without waiting for it.
//
//   a chroot, or --no-start     stores the request, and enables the service for the next boot
//   an agent is running         passes the request to that agent
//   an init system is running   starts the service, and passes the request to the agent
//   otherwise                   as in a chroot, because this is probably the build of an image
//
// A daemon that ran during the build of an image could join, and all copies would be the same node.

import { statSync } from 'node:fs'
import { resolve } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import { parseDeferredJoin } from '../../core/spec/cluster-json.ts'
import { formatDaemonFlags, parseDaemonConfig } from '../base/config.ts'
import { formatShellWords } from '../base/shell.ts'
import { isListening } from '../base/sockets.ts'
import { type CommandContext, exitError } from '../cli/command.ts'
import { writeLine } from '../cli/messages.ts'
import { joinRequest } from '../cli/swarm/swarm.ts'
import { bootService } from '../daemon/boot-service.ts'
import { checkDeferredJoin, readTokenFile } from '../daemon/deferred-join.ts'
import { saveDeferredJoin } from '../daemon/deferred-join-file.ts'
import { isServiceTaken } from '../daemon/find-daemon.ts'
import { enableScript } from '../daemon/init-script.ts'
import { logPathIn } from '../daemon/log-file.ts'
import { stopMarkOf } from '../daemon/own-service.ts'
import { unitName } from '../daemon/service-unit.ts'
import { enableUnit } from '../daemon/unit-installer.ts'
import { hasIdentity } from '../keys/identity.ts'
import { makeStateDirectory } from '../storage/foreign-files.ts'
import { type DaemonFlagValues, daemonCommand, startableCommand } from './ensure-daemon.ts'
import { requireOwnAgent } from './local-agent.ts'

export interface DeferOptions {
  readonly flags: DaemonFlagValues
  /** Starts the agent if necessary, and calls `send` with a client for its socket. */
  readonly withAgent: (send: (call: CommandContext) => Promise<undefined>) => Promise<unknown>
}

export async function deferJoin(call: CommandContext, options: DeferOptions): Promise<undefined> {
  const { flags, withAgent } = options
  const say = (line: string): void => writeLine(call.io.stdout, line)
  if (call.flags.isOn('readmit')) throw exitError('--defer cannot be used with --readmit', 1)
  const tokenFile = tokenFileOf(call)
  const body = { ...joinRequest(call, tokenFile && { token: '' }), TokenFile: tokenFile?.path }
  const request = parseDeferredJoin(body)
  await checkDeferredJoin(request)
  const { stateDirectory, socketPath } = parseDaemonConfig(formatDaemonFlags(flags))
  const isServiceWanted = !call.flags.isOn('no-service') && process.getuid?.() === 0
  const mayStart = !call.flags.isOn('no-start') && !isChroot()
  const hasInit = isServiceWanted && bootService() !== undefined
  if (mayStart && (hasInit || (await isListening(socketPath)))) {
    await withAgent(async ({ api }) => void (await api.post('/skep/deferred-join', { body })))
    say('The agent keeps trying to join the cluster. Run "agent status" to see its progress.')
    return undefined
  }
  await requireOwnAgent(call, flags, { mayMove: true })
  if (await hasIdentity(stateDirectory)) {
    const text = `${stateDirectory} already belongs to a node, and all copies of this disk would be that node: run "agent leave" first, or build the image without starting the agent`
    throw new CodedError('failed-precondition', text)
  }
  makeStateDirectory(stateDirectory)
  await saveDeferredJoin(stateDirectory, request)
  say('Stored the join request. No agent was started and no key was created.')
  const plan = { logPath: logPathIn(stateDirectory), markPath: stopMarkOf(socketPath) }
  const mayInstall = isServiceWanted && !isServiceTaken(stateDirectory)
  const command = mayInstall ? startableCommand(flags, say) : daemonCommand(flags)
  if (mayInstall && enableUnit(command)) {
    say(`Enabled ${unitName}. This machine, and each clone of its disk, joins at the next boot.`)
  } else if (mayInstall && enableScript({ ...plan, command })) {
    say('Enabled the service. This machine, and each clone of its disk, joins at the next boot.')
  } else {
    say(`No service was installed. The machine joins when it runs "${formatShellWords(command)}".`)
  }
  return undefined
}

/** Returns the token in the file of --token-file, or undefined if that flag is absent. */
export async function tokenFromFile(
  call: CommandContext,
): Promise<{ readonly token: string } | undefined> {
  const path = tokenFileOf(call)?.path
  if (path === undefined) return undefined
  const token = await readTokenFile(path)
  if (token !== undefined) return { token }
  throw exitError(`the token file ${path} is missing or empty: add --defer to wait for it`, 1)
}

function tokenFileOf({ flags, args }: CommandContext): { readonly path: string } | undefined {
  if (!flags.isSet('token-file')) return undefined
  if (flags.isSet('token') || args.some((word) => /SWMTKN/i.test(word))) {
    throw exitError('specify either a token or --token-file, but not both', 1)
  }
  if (flags.text('token-file') === '') throw exitError('--token-file requires a path', 1)
  return { path: resolve(flags.text('token-file')) }
}

/**
 * Reports whether this process has another root directory than init. Image builders often mount the
 * build machine's /run into the chroot, so a socket or a running systemd proves nothing.
 */
function isChroot(): boolean {
  try {
    const [own, init] = [statSync('/'), statSync('/proc/1/root/')]
    return own.dev !== init.dev || own.ino !== init.ino
  } catch (error) {
    // Without /proc, this is not a running system. Without root, the question cannot be answered.
    return error instanceof Error && 'code' in error && error.code === 'ENOENT'
  }
}
