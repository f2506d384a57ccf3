// The entry point of the client, which runs the commands on systems that cannot be nodes.

import { homedir } from 'node:os'
import { systemClock } from '../base/clock.ts'
import { runCli } from '../cli/cli.ts'
import type { CliIo } from '../cli/cli-io.ts'
import { processIo } from '../cli/process-io.ts'
import { addBase64Methods } from './base64-methods.ts'
import { windowsIo } from './windows-io.ts'

/** Runs a command line and resolves with the exit code. `args` does not include the program name. */
export function runClient(args: readonly string[]): Promise<number> {
  addBase64Methods()
  // Node's internals are tested only in the pinned version. Without them, sockets use node:net.
  Reflect.deleteProperty(process, 'binding')
  const isWindows = process.platform === 'win32'
  // Windows would otherwise prefer an ssh.exe or docker.exe in the project's directory.
  if (isWindows) process.env['NoDefaultCurrentDirectoryInExePath'] = '1'
  const io: CliIo = processIo({
    isClient: true,
    now: systemClock.nowMs,
    sleep: (ms, signal) => systemClock.sleep(ms, signal).catch(() => undefined),
    localFiles: async () => (await import('./portable-files.ts')).portableFiles(isWindows),
    imageArchives: async () => (await import('../local/image-archives.ts')).imageArchives,
    disableOutputProcessing: async () => {
      const how = { input: '', timeoutMs: 5_000, isQuiet: true }
      if (!isWindows) await io.runProgram(['sh', '-c', 'stty -opost </dev/tty'], how)
    },
  })
  return runCli(args, isWindows ? windowsIo(io, homedir()) : io, async () =>
    (await import('../local/portable-commands.ts')).portableCommands(async () => ''),
  )
}
