// The entry point to usage measurement. It loads the rest of this directory only when the first
// container runs or a client requests usage data.

import type { Bugs } from '../../core/base/bugs.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { StreamHandler } from '../../net/cluster/connection.ts'
import { Feature, type FeatureScope } from '../base/feature.ts'
import type { ClusterUsage, ClusterUsageOptions } from './cluster-usage.ts'
import type { Recorder, RecorderOptions } from './recorder.ts'
import { usageKind } from './stream-kind.ts'

type Options = Omit<RecorderOptions & ClusterUsageOptions, 'fail'> & { readonly bugs: Bugs }

interface Usage {
  readonly recorder: Recorder
  readonly cluster: () => Promise<ClusterUsage>
}

export class LazyUsage {
  readonly streams: Readonly<Record<string, StreamHandler>> = {
    [usageKind]: {
      from: ['manager'],
      handle: async (_peer, stream) => {
        const { serveUsage } = await import('./usage-streams.ts')
        await serveUsage((await this.#feature.load()).recorder, stream)
      },
    },
  }
  readonly #running: Options['running']
  readonly #feature: Feature<Usage>

  constructor(options: Options) {
    this.#running = options.running
    this.#feature = new Feature({
      subject: 'the measurement of resource usage',
      clock: options.clock,
      bugs: options.bugs,
      open: (scope) => openUsage({ ...options, ...scope }),
      close: ({ recorder }) => recorder.close(),
      resume: ({ recorder }) => recorder.started(),
    })
  }

  /**
   * Starts recording resource usage. When a container starts, this method is called with the task's
   * ID. When the engine has listed the existing containers, it is called without an ID.
   */
  started(id?: TaskId): void {
    if (id === undefined && this.#running().length === 0) return
    this.#feature.tell(({ recorder }) => recorder.started(id))
  }

  /** Measures a task's resource usage one last time before its container is stopped. */
  stopping(id: TaskId): void {
    this.#feature.ifOpen(({ recorder }) => recorder.stopping(id))
  }

  /** Returns the object that serves usage requests. */
  async cluster(): Promise<ClusterUsage> {
    return (await this.#feature.load()).cluster()
  }

  close(): void {
    void this.#feature.close()
  }
}

async function openUsage(options: Options & FeatureScope): Promise<Usage> {
  const { Kernel } = await import('./kernel.ts')
  const { Recorder } = await import('./recorder.ts')
  const kernel = new Kernel('', options.diskDirectories)
  await kernel.readDisks()
  const recorder = new Recorder(kernel, options)
  let cluster: ClusterUsage | undefined
  options.signal.addEventListener('abort', () => cluster?.close())
  return {
    recorder,
    cluster: async () => {
      const { ClusterUsage } = await import('./cluster-usage.ts')
      options.signal.throwIfAborted()
      cluster ??= new ClusterUsage(recorder, options)
      return cluster
    },
  }
}
