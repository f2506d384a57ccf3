// Lets a saturated machine start its tasks a few at a time. After a boot, thirty programs that warm up
// together each take thirty times as long, and their health checks would kill them all.
//
// A start takes a place. A container with a health check keeps that place for as long as its
// processes want the CPU or wait for a disk, so programs that start quickly delay nothing.

import { availableParallelism } from 'node:os'
import { createSemaphore, type Semaphore } from '../../net/base/semaphore.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import { isTreeBusy } from '../../net/linux/process-tree.ts'
import type { Clock } from '../base/clock.ts'
import type { Started } from './executor.ts'

export interface StartGate {
  /** Starts a container when a place is free, and returns its description as soon as it runs. */
  readonly run: <T>(steps: StartSteps<T>, signal: AbortSignal) => Promise<Started>
}

interface StartSteps<T> {
  readonly start: () => Promise<T>
  /** This step does not count toward the runtime's limit. */
  readonly describe: (result: T) => Promise<Started>
}

export interface StartGateOptions {
  /** Limits the containers that the runtime works on at the same time. */
  readonly starts: Semaphore
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly placeCount?: number
  readonly isBusy?: (pid: number) => boolean
}

/** A start that takes longer is probably waiting for a file server, and no longer delays others. */
const startMsMax = 10_000
/** A program that is still busy after this time is working, not warming up. */
const warmUpMsMax = 60_000
const placesPerCpu = 2
const sampleMs = 100
/** A program is idle after this many samples in a row. A single one may fall into a short sleep. */
const idleSamplesMin = 2

export function createStartGate(options: StartGateOptions): StartGate {
  const { starts, clock, placeCount = countPlaces(), isBusy = isTreeBusy } = options
  const places = createSemaphore(placeCount)
  const pause = (ms: number): Promise<void> => new Promise((resolve) => clock.after(ms, resolve))
  const untilIdle = async ({ hasHealthCheck, container }: Started): Promise<void> => {
    const endMs = clock.steadyMs() + warmUpMsMax
    for (let idle = 0; hasHealthCheck && idle < idleSamplesMin && clock.steadyMs() < endMs; ) {
      await pause(sampleMs)
      idle = isBusy(container.pid) ? 0 : idle + 1
    }
  }
  return {
    run: ({ start, describe }, signal) => {
      const result = Promise.withResolvers<Started>()
      const startOrGiveWay = (): Promise<boolean> =>
        new Promise((resolve, reject) => {
          const cancel = clock.after(startMsMax, () => resolve(false))
          const started = start()
          started.then(describe).then(result.resolve, result.reject)
          started.then(() => resolve(true), reject).finally(cancel)
        })
      const hold = async (): Promise<void> => {
        if (await starts.run(startOrGiveWay, signal)) await untilIdle(await result.promise)
      }
      places.run(hold, signal).catch(result.reject)
      return result.promise
    },
  }
}

/** Node ignores a quota of less than one CPU, which a machine that is itself a container may have. */
function countPlaces(): number {
  const files = ['cpu.max', 'cpu/cpu.cfs_quota_us', 'cpu/cpu.cfs_period_us']
  const text = files.map((name) => readTextIfAny(`/sys/fs/cgroup/${name}`)).join('')
  const [quotaUs = 0, periodUs = 0] = text.split(/\s/).map(Number)
  return quotaUs > 0 && quotaUs < periodUs ? placesPerCpu : placesPerCpu * availableParallelism()
}
