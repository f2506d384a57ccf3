// The boundary between the commands, which compute with POSIX paths, and the file system of Windows.
// core/compose/windows-paths.ts describes the two forms.

import { fromWindows, toWindows, windowsRootOf } from '../../core/compose/windows-paths.ts'
import type { CliIo, LocalFiles } from '../cli/cli-io.ts'

/** Returns an `io` whose directory has the converted form, and which accepts paths in both forms. */
export function windowsIo(io: CliIo, home: string): CliIo {
  return {
    ...io,
    directory: fromWindows(io.directory).replace(/\/$/, ''),
    env: { HOME: home, ...io.env },
    readFile: (path, sizeBytesMax) => io.readFile(toWindows(path), sizeBytesMax),
    writeFile: (path, make, mode) => io.writeFile(toWindows(path), make, mode),
    streamFile: (path) => io.streamFile(toWindows(path)),
    saveFile: (path, bytes) => io.saveFile(toWindows(path), bytes),
    localFiles: async () => windowsFiles(await io.localFiles()),
    showProgram: ([program, ...args], options) =>
      io.showProgram([program, ...args.map(builderArgument)], options),
  }
}

function windowsFiles(files: LocalFiles): LocalFiles {
  return {
    ...files,
    // Windows would look for a node's path, such as /srv/data, on the current drive.
    kindAt: async (path) =>
      windowsRootOf(path) === '' ? 'missing' : files.kindAt(toWindows(path)),
    readTree: (path) => files.readTree(toWindows(path)),
    find: (path, isFollowed) => files.find(toWindows(path), isFollowed),
    pack: (path, how) => files.pack(toWindows(path), how),
    unpack: (archive, how) =>
      files.unpack(archive, { ...how, directory: toWindows(how.directory) }),
  }
}

/** Converts an argument that is a path, or that ends with one, as in `--secret id=key,src=PATH`. */
function builderArgument(word: string, at: number, words: readonly string[]): string {
  const hasPath = ['--secret', '--build-context'].includes(words[at - 1] ?? '')
  return hasPath ? word.replace(/(?<==)\/.*/s, toWindows) : toWindows(word)
}
