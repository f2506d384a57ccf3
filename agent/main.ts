// The entry point. The daemon and the commands are loaded separately, so that the daemon does not keep the code of the
// commands in memory.

/** How long the process may keep running after the daemon has stopped. */
const lingerMs = 1_000

async function main(args: readonly string[]): Promise<number> {
  const [word, ...rest] = args
  if (word === 'daemon' && !rest.includes('--help') && !rest.includes('-h')) {
    const { runDaemon } = await import('./daemon/run-daemon.ts')
    const code = await runDaemon(rest)
    // Work that is under way, such as writing a file, may finish. However, the event loop might
    // never become empty, for example while a command that runs in a container has open streams.
    setTimeout(() => process.exit(code), lingerMs).unref()
    return code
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
    process.stderr.write(`${text}\n`)
    process.exitCode = 1
  },
)
