// A program of its own in the executable: all commands but `agent daemon`, which would keep their code in memory.

import { systemClock } from './base/clock.ts'
import { runCli } from './cli/cli.ts'
import { processIo } from './cli/process-io.ts'

/** Runs a command line, without the program's own name in it, and resolves with the exit code. */
export function runCommand(args: readonly string[]): Promise<number> {
  const io = processIo({
    now: systemClock.nowMs,
    sleep: (ms, signal) => systemClock.sleep(ms, signal).catch(() => undefined),
    localFiles: async () => (await import('./local/local-files.ts')).localFiles,
    imageArchives: async () => (await import('./local/image-archives.ts')).imageArchives,
  })
  return runCli(args, io, async () => (await import('./local/local-commands.ts')).localCommands)
}
