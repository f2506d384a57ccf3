// What a command may use besides the API: streams, environment, clock. The program makes it from the process
// (process-io.ts), tests from buffers. Nothing else in this folder asks the process for these.

import type { Writable } from 'node:stream'

/** Where a command writes. `columns` is a terminal's width, and absent when it is none. */
export interface CliOutput {
  readonly write: (text: string | Uint8Array) => void
  /** Resolves when the reader has caught up: whoever writes without end waits for it. */
  readonly drained: () => Promise<void>
  readonly isTty: boolean
  readonly columns?: number | undefined
  readonly rows?: number | undefined
  /** Calls the handler when the terminal's size changes, until the returned function is called. */
  readonly onResize: (handler: () => void) => () => void
}

/** Where a command reads. `readSecretLine` does not echo what is typed. */
export interface CliInput {
  readonly isTty: boolean
  readonly readAll: (sizeBytesMax: number) => Promise<Uint8Array>
  readonly readLine: () => Promise<string>
  readonly readSecretLine: () => Promise<string>
  /** Writes all that comes, and its end, until the returned function is called. */
  readonly pipe: (target: Writable) => () => void
  /** Gives each key as it is typed, without an echo, and shows output as it is, until the returned function is called. */
  readonly setRaw: () => Promise<() => void>
}

export interface LocalFile {
  readonly isDirectory: boolean
}

/** Files of this machine as tar archives. What goes wrong is an invalid-argument. */
export interface LocalFiles {
  /** What is there; undefined: nothing. */
  readonly find: (path: string, isFollowed: boolean) => LocalFile | undefined
  /** A file, or a folder with all in it, by another name. `isOwned`: each file keeps its owner, else it is root. */
  readonly pack: (
    path: string,
    how: { readonly name: string; readonly isFollowed: boolean; readonly isOwned: boolean },
  ) => AsyncIterable<Uint8Array>
  /**
   * Writes what an archive has into a folder, by another name; "." for what is in it. `isRoot`: the
   * archive is that of a root folder, whose members have no common name.
   */
  readonly unpack: (
    archive: AsyncIterable<Uint8Array>,
    how: {
      readonly directory: string
      readonly name: string
      readonly isOwned: boolean
      readonly isRoot: boolean
    },
  ) => Promise<void>
}

/** An image on this machine, ready to be sent. */
export interface ArchivedImage {
  /** The configuration, byte for byte. */
  readonly source: Uint8Array
  readonly references: readonly string[]
  /** The lowest first. */
  readonly layers: readonly ArchivedLayer[]
}

export interface ArchivedLayer {
  /** Of the layer as it is unpacked. */
  readonly diffId: string
  /** As it lies in the archive, compressed or not. */
  readonly archiveBytes: number
  readonly content: () => AsyncIterable<Uint8Array>
}

/** Archives of images, as all tools write them. What is wrong with one is an invalid-argument. */
export interface ImageArchives {
  /**
   * The images of a file, '-' for standard input, or of a stream. Of a stream the layers in `needless` may be left
   * out. Of an image for several machines it is that for the `machine`, as `uname -m` has it. `close` it at the end.
   */
  readonly open: (
    source: string | AsyncIterable<Uint8Array>,
    options: { readonly machine: string | undefined; readonly needless?: ReadonlySet<string> },
  ) => Promise<{ readonly images: readonly ArchivedImage[]; readonly close: () => void }>
  /** An archive as of `docker save`, without the layers in `without`, whose reader has them. */
  readonly write: (image: ArchivedImage, without: ReadonlySet<string>) => AsyncIterable<Uint8Array>
  /** Compressed, for a thin line. */
  readonly pack: (
    bytes: AsyncIterable<Uint8Array>,
    form: 'gzip' | 'zstd',
  ) => AsyncIterable<Uint8Array>
}

/** What a program has written, and why it has failed: "ends with code 1"; absent if it has not. */
export interface ProgramResult {
  readonly output: string
  readonly failure?: string
}

export interface CliIo {
  readonly stdout: CliOutput
  readonly stderr: CliOutput
  readonly stdin: CliInput
  readonly env: Readonly<Record<string, string | undefined>>
  readonly directory: string
  /** Milliseconds since 1970. */
  readonly now: () => number
  /** Resolves after the time, or at once when the signal is aborted; never rejects. */
  readonly sleep: (ms: number, signal?: AbortSignal) => Promise<void>
  /** Reads a file whole, or at most so many bytes of it. Where there is none, the error has `detail.isMissing`. */
  readonly readFile: (path: string, sizeBytesMax?: number) => Promise<Uint8Array>
  /**
   * Makes a file that only its owner can read, unless the mode says more. That it can be made is seen before `make` takes its time. Throws if
   * there is one of that name, and leaves none that is not whole.
   */
  readonly writeFile: (
    path: string,
    make: () => Promise<Uint8Array>,
    mode?: number,
  ) => Promise<void>
  /** Reads a file as it comes; standard input for '-'. */
  readonly streamFile: (path: string) => AsyncIterable<Uint8Array>
  /** Writes a file as the bytes come; what was there stays until all have come. Only its owner can read it. */
  readonly saveFile: (path: string, bytes: AsyncIterable<Uint8Array>) => Promise<void>
  readonly localFiles: () => Promise<LocalFiles>
  readonly imageArchives: () => Promise<ImageArchives>
  /** Runs a program to its end. What it writes to standard error is shown. */
  readonly runProgram: (
    words: readonly [string, ...string[]],
    options: { readonly input: string; readonly timeoutMs: number },
  ) => Promise<ProgramResult>
  /** Calls the handler on Ctrl-C until the returned function is called. */
  readonly onInterrupt: (handler: () => void) => () => void
  /** The same for every signal that would end this process, with its name. */
  readonly onSignal: (handler: (signal: string) => void) => () => void
}
