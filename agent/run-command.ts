// The entry point of every command except `agent daemon`. It is a separate program in the
// executable, so that the daemon does not keep the code of the commands in memory.

import { systemClock } from './base/clock.ts'
import { isSmallMachine, preferMemoryToSpeed, watchExhaustion } from './base/small-machine.ts'
import { runCli } from './cli/cli.ts'
import { processIo } from './cli/process-io.ts'

/**
 * Runs a command line and resolves with the exit code. `args` does not include the program name.
 */
export function runCommand(args: readonly string[]): Promise<number> {
  const isSmall = isSmallMachine()
  if (isSmall) preferMemoryToSpeed()
  if (args[0] === '__deploy-revision') {
    return import('./local/revision/child.ts').then(({ runChild }) => runChild())
  }
  if (args[0] === '__copy-files') {
    const loaded = import('./containers/runtime/file-job-program.ts')
    return loaded.then(({ serveFileJob }) => serveFileJob(args[1] ?? ''))
  }
  const io = processIo({
    now: systemClock.nowMs,
    sleep: (ms, signal) => systemClock.sleep(ms, signal).catch(() => undefined),
    localFiles: async () => (await import('./local/local-files.ts')).localFiles,
    imageArchives: async () => (await import('./local/image-archives.ts')).imageArchives,
    createKeyClient: async (key) => (await import('./access/key-client.ts')).createKeyClient(key),
    forbidCoreDumps: async () => (await import('./base/core-dump.ts')).forbidCoreDumps(),
    disableOutputProcessing: async (fd) =>
      (await import('./cli/client/raw-terminal.ts')).disableOutputProcessing(fd),
    countUnreadBytes: async (fd) =>
      (await import('./cli/client/raw-terminal.ts')).countUnreadBytes(fd),
  })
  if (args[0] === '__web-ui')
    return import('./web-ui/server-process.ts').then(({ runWebUi }) => runWebUi(io))
  const end = (reason: string): void => {
    io.stderr.write(`${reason}\n`)
    process.exit(1)
  }
  const stopWatching = isSmall ? watchExhaustion(systemClock, end) : () => undefined
  return runCli(args, io, async () => {
    // Top-level commands such as `init`, `leave` and `exec` must not end halfway.
    stopWatching()
    return (await import('./local/local-commands.ts')).localCommands
  }).finally(stopWatching)
}
