// The entry point. The daemon and the commands are loaded separately, so that the daemon does not keep the code of the
// commands in memory.

import { sanitizeLines } from '../core/base/text.ts'
import { findRefusal } from './base/command-admission.ts'
import { isSmallMachine } from './base/small-machine.ts'

async function main(args: readonly string[]): Promise<number> {
  const [word, ...rest] = args
  if (word === 'daemon' && !rest.includes('--help') && !rest.includes('-h')) {
    const { runDaemon } = await import('./daemon/run-daemon.ts')
    return runDaemon(rest)
  }
  if (word === '__access-paths') {
    const { servePathOperations } = await import('./base/path-operations.ts')
    return servePathOperations()
  }
  if (word === '__traffic') {
    const { runTraffic } = await import('./traffic/process/run-traffic.ts')
    return runTraffic(rest)
  }
  const refusal = isSmallMachine() ? findRefusal(args) : undefined
  if (refusal !== undefined) {
    process.stderr.write(`${refusal}\n`)
    return 1
  }
  const { runCommand } = await import('./run-command.ts')
  return runCommand(args)
}

main(process.argv.slice(2)).then(
  (code) => {
    process.exitCode = code
    // Exiting as soon as all output is written saves the 1 to 2 ms that Node would spend tearing
    // down its heap.
    process.once('beforeExit', () => process.exit())
  },
  (error: unknown) => {
    const text = error instanceof Error ? (error.stack ?? error.message) : String(error)
    process.stderr.write(`${sanitizeLines(text)}\n`)
    process.exitCode = 1
  },
)
