// The entry point of the process that agent/web-ui/gateway/gateway.ts starts. It talks to the agent through its standard
// input and output, and reports a crash on descriptor 4.

import { reasonOf } from '../../core/base/error.ts'
import { writeFileSync } from '../../net/linux/kernel-files.ts'
import { struct, text } from '../../net/wire/check.ts'
import { systemClock as clock } from '../base/clock.ts'
import { forbidCoreDumps } from '../base/core-dump.ts'
import { preferMemoryToSpeed } from '../base/small-machine.ts'
import { becomeUnprivileged } from '../base/unprivileged.ts'
import type { CliIo } from '../cli/cli-io.ts'
import { openLocalMux } from '../peers/local-mux.ts'
import { asDuplex } from '../peers/stream-duplex.ts'
import { routeUncaughtErrors, stackOf } from './server/boundary.ts'
import { createHostedServer } from './server/hosted.ts'
import { pageFiles } from './server/page-files.ts'

const reportFd = 4
const timeoutMs = 30_000
const reportCharactersMax = 4_096
const noBytes = new Uint8Array(0)
const readClient = struct('client', { address: text(64) })

/** Never returns. The process ends when the agent closes the connection. */
export function runWebUi(io: CliIo): Promise<never> {
  const crash = (error: unknown): never => {
    writeFileSync(reportFd, reasonOf(error))
    return process.exit(1)
  }
  routeUncaughtErrors(crash)
  preferMemoryToSpeed()
  writeFileSync('/proc/self/comm', 'skep-web-ui')
  // The process inherits the daemon's protection from the OOM killer, but must die before a container.
  writeFileSync('/proc/self/oom_score_adj', '1000')
  try {
    becomeUnprivileged({ kept: [], descriptors: [reportFd] })
  } catch {
    // The traffic process fails in the same way, and logs the reason.
  }
  forbidCoreDumps()
  const onBug = (error: unknown): void => {
    const [message, stack] = [reasonOf(error), stackOf(error)].map((each) =>
      each.slice(0, reportCharactersMax).toWellFormed(),
    )
    mux.request('bug', { message, stack }, { timeoutMs }).catch(() => undefined)
  }
  const accept = createHostedServer({
    files: pageFiles(),
    onBug,
    clock,
    // Standard output belongs to the multiplexer.
    io: { ...io, stdout: io.stderr },
    agent: {
      logIn: async (claim) => String(await mux.request('login', claim, { timeoutMs })),
      checkSession: async (claim) => void (await mux.request('session', claim, { timeoutMs })),
      openApi: async (claim) => asDuplex(mux.openStream('api', claim), noBytes),
    },
  })
  const mux = openLocalMux({
    input: process.stdin.on('close', () => process.exit(0)),
    output: process.stdout.on('error', () => process.exit(0)),
    isAgent: false,
    onFault: onBug,
    clock,
    onStream: async (stream) =>
      accept(asDuplex(stream, noBytes), readClient(stream.header).address),
  })
  return new Promise(() => undefined)
}
