// The entry point of a traffic process, which mailbox.ts starts with its mailbox as descriptor 3:
//
//   agent __traffic API_SOCKET BUILD STATE_DIRECTORY
//
// Without arguments, the command only shows that this executable can adopt a traffic process.

import { hasCode, reasonOf } from '../../../core/base/error.ts'
import { readTextIfAny, writeFileSync } from '../../../net/linux/kernel-files.ts'
import { receiveDescriptors } from '../../../net/linux/sockets/descriptor-passing.ts'
import { preferThisThread } from '../../../net/linux/thread-priority.ts'
import { watchPermanently } from '../../../net/native/ffi.ts'
import { systemClock } from '../../base/clock.ts'
import { forbidCoreDumps } from '../../base/core-dump.ts'
import { withoutSteps } from '../../base/date-watch.ts'
import { omitBaselineCode } from '../../base/heap-flags.ts'
import { startTrimming } from '../../base/memory.ts'
import { becomeUnprivileged } from '../../base/unprivileged.ts'
import { trafficName } from '../mailbox.ts'
import { TrafficServer } from './traffic-server.ts'

const mailboxFd = 3
const checkMs = 500

/** Serves until the process is no longer needed, and returns the exit code. */
export async function runTraffic([socketPath, build]: readonly string[]): Promise<number> {
  if (socketPath === undefined || build === undefined) return 0
  const clock = withoutSteps(systemClock)
  const server = new TrafficServer({ build, clock })
  const crash = (error: unknown): never => {
    const stack = error instanceof Error ? error.stack : undefined
    server.link.channel?.send({
      type: 'crash',
      error: (stack ?? reasonOf(error)).slice(0, 8_192).toWellFormed(),
    })
    return process.exit(1)
  }
  process.on('uncaughtException', crash).on('unhandledRejection', crash)
  try {
    becomeUnprivileged({
      // Low ports need the first capability, and connections from a client's address need the second.
      kept: ['NET_BIND_SERVICE', 'NET_RAW'],
      descriptors: [mailboxFd],
      prepare: () => {
        writeFileSync('/proc/self/comm', trafficName)
        // Clients come before containers, but a flood of TLS handshakes must not delay the agent's heartbeats.
        preferThisThread('high')
      },
    })
  } catch (error) {
    server.link.log('warn', 'traffic.privileges-kept', { reason: reasonOf(error) })
  }
  forbidCoreDumps()
  omitBaselineCode()
  startTrimming({ clock, quorumRole: () => 'leader' })
  const readMailbox = (): void => {
    try {
      const [messages, descriptors, streams] = receiveDescriptors(mailboxFd, 3)
      if (messages === undefined || descriptors === undefined || streams === undefined) return
      server.attach([messages, descriptors, streams])
    } catch (error) {
      // No descriptor is free. The agent finds its channel closed, and replaces this process.
      if (!hasCode(error, 'unavailable')) throw error
    }
  }
  watchPermanently(mailboxFd, () => clock.soon(readMailbox))
  for (let foreignCount = 0; ; ) {
    await (server.link.channel === undefined ? clock.sleep(checkMs) : server.link.lost)
    const isForeign = isListenedOn(socketPath)
    readMailbox()
    foreignCount = isForeign && server.link.channel === undefined ? foreignCount + 1 : 0
    if (server.link.channel === undefined && (foreignCount > 1 || server.isOver)) process.exit(0)
  }
}

/**
 * An agent attaches before it opens its API socket, so an agent that only does the latter is a release
 * that needs the ports. The kernel's list is used, because this process may not connect to the socket.
 */
function isListenedOn(socketPath: string): boolean {
  const listening = ' 00010000 '
  const lines = readTextIfAny('/proc/net/unix').split('\n')
  return lines.some((line) => line.endsWith(` ${socketPath}`) && line.includes(listening))
}
