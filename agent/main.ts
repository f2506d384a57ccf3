// Entry. The daemon is loaded alone, so that it does not carry the client's code in its memory; everything else is a
// command of the table.

async function main(args: readonly string[]): Promise<number> {
  const [word, ...rest] = args
  if (word === 'daemon' && !rest.includes('--help') && !rest.includes('-h')) {
    const { runDaemon } = await import('./daemon/run-daemon.ts')
    return runDaemon(rest)
  }
  const { runCommand } = await import('./run-command.ts')
  return runCommand(args)
}

main(process.argv.slice(2)).then(
  (code) => {
    process.exitCode = code
    // When all is written: Node would take its heap apart first, for a millisecond or two.
    process.once('beforeExit', () => process.exit())
  },
  (error: unknown) => {
    const text = error instanceof Error ? (error.stack ?? error.message) : String(error)
    process.stderr.write(`${text}\n`)
    process.exitCode = 1
  },
)
