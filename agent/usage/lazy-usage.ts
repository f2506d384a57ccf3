// The entry point to usage measurement. It loads the rest of this directory only when the first
// container runs or a client requests usage data.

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

  /**
   * Starts recording resource usage. When a container starts, this method is called with the task's
   * ID. When the engine has listed the existing containers, it is called without an ID.
   */
  started(id?: TaskId): void {
    const { running, onFatal } = this.#options
    if (id === undefined && running().length === 0) return
    this.#loadRecorder()
      .then((recorder) => recorder.started(id))
      .catch(onFatal)
  }

  /** Measures a task's resource usage one last time before its container is stopped. */
  stopping(id: TaskId): void {
    this.#recorder?.stopping(id)
  }

  /** Returns the object that serves usage requests. */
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
