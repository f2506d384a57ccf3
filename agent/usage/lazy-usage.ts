// Lazy figures: all that a node has of figures until its first container runs or somebody asks. Only then is the rest
// of this folder loaded.

import type { TaskId } from '../../core/base/id.ts'
import type { StreamHandler } from '../../net/cluster/connection.ts'
import type { ClusterUsage, ClusterUsageOptions } from './cluster-usage.ts'
import type { Recorder, RecorderOptions } from './recorder.ts'
import { usageKind } from './stream-kind.ts'

export class LazyUsage {
  readonly streams: Readonly<Record<string, StreamHandler>> = {
    [usageKind]: {
      from: ['manager'],
      handle: async (_peer, stream) => {
        const { serveUsage } = await import('./usage-streams.ts')
        await serveUsage(await this.#loadRecorder(), stream)
      },
    },
  }
  readonly #options: RecorderOptions & ClusterUsageOptions
  #recorder: Recorder | undefined
  #cluster: ClusterUsage | undefined
  #isClosed = false

  constructor(options: RecorderOptions & ClusterUsageOptions) {
    this.#options = options
  }

  /** Containers may run: that of this task has just been started, or the engine has said which there are. */
  started(id?: TaskId): void {
    const { running, onFatal } = this.#options
    if (id === undefined && running().length === 0) return
    this.#loadRecorder()
      .then((recorder) => recorder.started(id))
      .catch(onFatal)
  }

  /** The container of this task is about to be stopped. */
  stopping(id: TaskId): void {
    this.#recorder?.stopping(id)
  }

  /** For those who ask. */
  async cluster(): Promise<ClusterUsage> {
    const recorder = await this.#loadRecorder()
    const { ClusterUsage } = await import('./cluster-usage.ts')
    this.#cluster ??= new ClusterUsage(recorder, this.#options)
    if (this.#isClosed) this.#cluster.close()
    return this.#cluster
  }

  close(): void {
    this.#isClosed = true
    this.#cluster?.close()
    this.#recorder?.close()
  }

  async #loadRecorder(): Promise<Recorder> {
    const { Kernel } = await import('./kernel.ts')
    const { Recorder } = await import('./recorder.ts')
    this.#recorder ??= new Recorder(new Kernel(), this.#options)
    if (this.#isClosed) this.#recorder.close()
    return this.#recorder
  }
}
