// Simulates starting a daemon on a slow machine. The clock runs 20 times faster than real time, and
// the daemon, which is this same program, listens after 25 simulated seconds. The program prints
// "up", or the reason for the failure.

import { createServer } from 'node:net'
import { systemClock } from '../../../agent/base/clock.ts'
import { ensureDaemon } from '../../../agent/local/ensure-daemon.ts'

const [verb, ...words] = process.argv.slice(2)
const haste = 20

if (verb === 'daemon') {
  await systemClock.sleep(25_000 / haste)
  const server = createServer(() => process.exit())
  server.listen(words[words.indexOf('--socket') + 1])
  setTimeout(() => process.exit(), 60_000).unref()
} else {
  const [directory = ''] = words
  const clock = {
    ...systemClock,
    steadyMs: () => systemClock.steadyMs() * haste,
    sleep: (ms: number) => systemClock.sleep(ms / haste),
  }
  await ensureDaemon({
    flags: { 'state-dir': directory, socket: `${directory}/agent.sock` },
    isServiceWanted: false,
    check: async () => undefined,
    clock,
    say: () => undefined,
  })
  console.log('up')
}
