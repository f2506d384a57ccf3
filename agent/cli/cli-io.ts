// The interface through which commands reach streams, files, the environment and the clock.
// process-io.ts implements the interface for the real process, and tests implement it with buffers.
// No other file in this directory accesses these resources directly.

import type { Duplex, Writable } from 'node:stream'
import type { LocalKind } from '../../core/compose/service/bind-uses.ts'
import type { LocalTree } from '../../core/compose/service/sent-files.ts'
import type { ProgramOptions, ShownProgramOptions } from '../base/child.ts'
import type { Writers } from './output/terminal-text.ts'

/**
 * An output stream of a command. `columns` is the width of the terminal, and is absent if the
 * stream is not a terminal.
 */
export interface CliOutput extends Writers {
  /**
   * Resolves when the reader has caught up. Commands with unbounded output must wait for this
   * promise.
   */
  readonly drained: () => Promise<void>
  readonly isTty: boolean
  readonly columns?: number | undefined
  readonly rows?: number | undefined
  /** Calls the handler when the terminal's size changes, until the returned function is called. */
  readonly onResize: (handler: () => void) => () => void
}

/** The input stream of a command. `readSecretLine` does not echo the typed characters. */
export interface CliInput {
  readonly isTty: boolean
  readonly readAll: (sizeBytesMax: number) => Promise<Uint8Array>
  readonly readLine: () => Promise<string>
  readonly readSecretLine: () => Promise<string>
  /**
   * Reports whether a pipe or a file holds input now. It neither waits nor takes any input, which the
   * next command of a script may need.
   */
  readonly hasUnread: () => Promise<boolean>
  /**
   * Copies the input to `target`, and ends `target` when the input ends. Call the returned function
   * to stop copying.
   */
  readonly pipe: (target: Writable) => () => void
  /**
   * Puts the terminal in raw mode until the returned function is called. Keys are delivered
   * immediately without an echo, and output is not post-processed.
   */
  readonly setRaw: () => Promise<() => void>
}

export interface LocalFile {
  readonly isDirectory: boolean
}

export interface FoundFile extends LocalFile {
  readonly modifiedAtMs: number
}

/** Reads and writes local files as tar archives. All failures are reported as invalid-argument. */
export interface LocalFiles {
  /** True if the files are those of a followed repository, which exist on no disk. */
  readonly isRepository: boolean
  /** Classifies the source of a bind mount. */
  readonly kindAt: (path: string) => Promise<LocalKind>
  /** Lists the files at the source of a bind mount, or returns why they cannot be sent. */
  readonly readTree: (path: string) => Promise<LocalTree | string>
  /** Reports whether a process of this machine has mounted something that is no longer at `source`. */
  readonly isReplaced: (pid: number, source: string, target: string) => boolean
  /** Returns the type of the file at a path, or undefined if the path does not exist. */
  readonly find: (path: string, isFollowed: boolean) => FoundFile | undefined
  /**
   * Packs a file or a directory tree under the given name. If `isOwned` is true, files keep their
   * owners; otherwise root owns them.
   */
  readonly pack: (
    path: string,
    how: { readonly name: string; readonly isFollowed: boolean; readonly isOwned: boolean },
  ) => AsyncIterable<Uint8Array>
  /**
   * Extracts an archive into a directory under the given name. The name "." extracts the contents
   * directly into the directory. `isRoot` means that the archive holds a root file system, whose
   * entries have no common top-level name.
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

/** A local image that is ready to be sent to a node. */
export interface ArchivedImage {
  /** The exact bytes of the image configuration. */
  readonly source: Uint8Array
  readonly references: readonly string[]
  /** The layers of the image, starting with the base layer. */
  readonly layers: readonly ArchivedLayer[]
}

export interface ArchivedLayer {
  /** The digest of the uncompressed layer. */
  readonly diffId: string
  /** The size of the layer in the archive, where it may be compressed. */
  readonly archiveBytes: number
  readonly content: () => AsyncIterable<Uint8Array>
}

/** Images whose layers can be read until `close` is called. */
export interface OpenedImages {
  readonly images: readonly ArchivedImage[]
  readonly close: () => void
}

export interface EngineImage {
  /** The engine's address. */
  readonly host: string
  readonly id: string
  readonly tags: readonly string[]
  readonly diffIds: readonly string[]
}

/** An image in an engine. Its layers in `needless` are not wanted. */
export interface WantedLayers extends EngineImage {
  readonly needless: ReadonlySet<string>
  /** Reports that the engine is compressing the layer with this short ID. */
  readonly onCompress: (id: string) => void
}

/**
 * Reads and writes image archives in the formats that common tools produce. The methods throw
 * `invalid-argument` for an invalid archive.
 */
export interface ImageArchives {
  /**
   * Reads the images from a file ('-' means standard input) or a stream. When the source is a
   * stream, the function is allowed to skip the layers in `needless`. From a multi-platform image,
   * the function selects the variant for `machine`, which is an architecture name as printed by
   * `uname -m`. Call `close` afterwards.
   */
  readonly open: (
    source: string | AsyncIterable<Uint8Array>,
    options: { readonly machine: string | undefined; readonly needless?: ReadonlySet<string> },
  ) => Promise<OpenedImages>
  /**
   * Gets only the needed layers from Docker on this machine. Returns undefined if the engine cannot
   * deliver single layers.
   */
  readonly fetch: (image: WantedLayers) => Promise<OpenedImages | undefined>
  /** Makes later calls of `fetch` fast for images with the same base layers. Ignores failures. */
  readonly prepare: (image: EngineImage, signal: AbortSignal) => Promise<void>
  /**
   * Writes an archive in the format of `docker save`. It omits the layers in `without`, which the
   * recipient already has.
   */
  readonly write: (
    images: readonly ArchivedImage[],
    without: ReadonlySet<string>,
  ) => AsyncIterable<Uint8Array>
  /** Returns the digest of the image's configuration, and the architecture that it names. */
  readonly identify: (image: ArchivedImage) => {
    readonly id: string
    readonly architecture: string
  }
  /** Returns a key that identifies the archive that `write` produces for the same arguments. */
  readonly keyOf: (image: ArchivedImage, without: ReadonlySet<string>) => string
  /** Compresses a stream for transfer over a slow network connection. */
  readonly pack: (
    bytes: AsyncIterable<Uint8Array>,
    form: 'gzip' | 'zstd',
  ) => AsyncIterable<Uint8Array>
}

/**
 * The output of a program. `failure` describes why the program failed, and is absent if it
 * succeeded.
 */
export interface ProgramResult {
  readonly output: string
  readonly failure?: string
}

export interface CliIo {
  /** True in the client (agent/client), which has no native code and no agent on its machine. */
  readonly isClient?: boolean
  /** Returns a function that connects to a manager with an access key. This needs native code. */
  readonly createKeyClient?: (key: string) => Promise<() => Promise<Duplex>>
  /** Keeps a password or key that the user enters out of core dumps. This needs native code. */
  readonly forbidCoreDumps?: () => Promise<void>
  readonly stdout: CliOutput
  readonly stderr: CliOutput
  /** Receives each warning in addition to standard error. */
  readonly onWarning?: (text: string) => void
  readonly stdin: CliInput
  readonly env: Readonly<Record<string, string | undefined>>
  readonly directory: string
  /** Returns the current time in milliseconds since 1970. */
  readonly now: () => number
  /** Resolves after the delay, or immediately when the signal is aborted. It never rejects. */
  readonly sleep: (ms: number, signal?: AbortSignal) => Promise<void>
  /**
   * Reads a whole file, or at most `sizeBytesMax` bytes. If the file does not exist, the error has
   * `detail.isMissing`.
   */
  readonly readFile: (path: string, sizeBytesMax?: number) => Promise<Uint8Array>
  /**
   * Creates a file with the contents that the `make` callback returns. Only the owner can read the
   * file, unless `mode` allows more. Because `make` can be slow, the function checks that the file
   * can be created before it calls `make`. Throws if the file exists, and never leaves a partial
   * file.
   */
  readonly writeFile: (
    path: string,
    make: () => Promise<Uint8Array>,
    mode?: number,
  ) => Promise<void>
  /** Reads a file as a stream. The path '-' means standard input. */
  readonly streamFile: (path: string) => AsyncIterable<Uint8Array>
  /**
   * Writes a stream to a file that only its owner can read. An existing file is replaced only after
   * the whole stream has been written.
   */
  readonly saveFile: (path: string, bytes: AsyncIterable<Uint8Array>) => Promise<void>
  readonly localFiles: () => Promise<LocalFiles>
  readonly imageArchives: () => Promise<ImageArchives>
  /** Calls `work` with a private directory, which is removed afterwards, even after Ctrl-C. */
  readonly withTemporaryDirectory: <T>(work: (path: string) => Promise<T>) => Promise<T>
  /** Runs a program until it exits. Its standard error is shown to the user, unless `isQuiet` is set. */
  readonly runProgram: (
    words: readonly [string, ...string[]],
    options: ProgramOptions,
  ) => Promise<ProgramResult>
  /** Runs a program with all its output on standard error, and returns why it failed. */
  readonly showProgram: (
    words: readonly [string, ...string[]],
    options: ShownProgramOptions,
  ) => Promise<string | undefined>
  /** Calls the handler on Ctrl-C until the returned function is called. */
  readonly onInterrupt: (handler: () => void) => () => void
  /**
   * Calls the handler for each signal that would terminate this process, and passes the signal's
   * name. Returns a function that removes the handler.
   */
  readonly onSignal: (handler: (signal: string) => void) => () => void
}
