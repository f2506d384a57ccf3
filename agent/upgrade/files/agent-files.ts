// The interface through which a node stores, serves and downloads the executables of an upgrade.
// The code behind it is loaded on first use, and no timer runs before then.

import type { Bugs } from '../../../core/base/bugs.ts'
import type { StreamHandler } from '../../../net/cluster/connection.ts'
import { exists } from '../../base/async-files.ts'
import type { Clock } from '../../base/clock.ts'
import { Feature } from '../../base/feature.ts'
import { existsSync } from '../../base/startup-files.ts'
import type { FetchAgentFile } from '../contracts.ts'
import type { FileService } from './file-service.ts'
import { type AgentFilesOptions, fileKinds, filesDirectory } from './options.ts'

export interface AgentFiles {
  /**
   * Throws `disk-full`, `not-found` if no manager has the file, or `unavailable`. After
   * `unavailable` or an abort, the next call for the same path resumes the download.
   */
  readonly fetch: FetchAgentFile
  /** Deletes what an unfinished `fetch` to this path has left behind. */
  readonly discard: (path: string) => Promise<void>
  /**
   * Copies the wanted files from other managers in the background, and deletes the other files. Call
   * it at the start and whenever `wanted` may have changed.
   */
  readonly refresh: () => void
  /** Reports whether this manager has the file. */
  readonly has: (sha256: string) => Promise<boolean>
  /** Why this manager lacks a wanted file, with the remedy. */
  readonly problem: () => string | undefined
  /** Returns the indexes of the blocks that `finishUpload` needs. Throws `disk-full`. */
  readonly beginUpload: FileService['beginUpload']
  /** Stores the file and copies it to the other managers. Returns a warning for each failed copy. */
  readonly finishUpload: FileService['finishUpload']
  readonly managerHandlers: { readonly streams: Readonly<Record<string, StreamHandler>> }
  readonly close: () => Promise<void>
}

export function createAgentFiles(
  options: Omit<AgentFilesOptions, 'fail'> & { readonly clock: Clock; readonly bugs: Bugs },
): AgentFiles {
  const directory = filesDirectory(options.stateDirectory)
  const hadFiles = existsSync(directory)
  const refresh = (service: FileService): void => service.refresh()
  const feature = new Feature<FileService>({
    subject: 'the executables of the upgrade',
    clock: options.clock,
    bugs: options.bugs,
    open: async ({ clock, fail }) => {
      const { FileService } = await import('./file-service.ts')
      const service = new FileService({ ...options, clock, fail })
      await service.open()
      return service
    },
    close: (service) => service.close(),
    resume: refresh,
  })
  const load = (): Promise<FileService> => feature.load()
  const handler = (kind: keyof typeof fileKinds, from: StreamHandler['from']): StreamHandler => ({
    from,
    handle: async (peer, stream) => (await load()).answer(kind, { peer, stream }),
  })
  return {
    fetch: async (request) => (await load()).fetch(request),
    discard: async (path) => (await import('./assembly.ts')).discardPartial(path),
    refresh: () => {
      const isUsed = feature.isUsed || hadFiles || (options.wanted()?.length ?? 0) > 0
      if (isUsed) feature.tell(refresh)
    },
    has: async (sha256) =>
      /^[0-9a-f]{64}$/.test(sha256) && (await exists(`${directory}/${sha256}`)),
    problem: () => feature.ifOpen(({ problem }) => problem),
    beginUpload: async (...request) => (await load()).beginUpload(...request),
    finishUpload: async (...request) => (await load()).finishUpload(...request),
    managerHandlers: {
      streams: {
        [fileKinds.hashes]: handler('hashes', ['manager', 'worker']),
        [fileKinds.blocks]: handler('blocks', ['manager', 'worker']),
        [fileKinds.copy]: handler('copy', ['manager']),
      },
    },
    close: () => feature.close(),
  }
}
