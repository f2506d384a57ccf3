// The primary's side of a round. Passes run beside the containers until few changes are left. The
// last pass runs in a pause and writes to a local spool, so the pause never waits for the network.

import { statfsSync } from 'node:fs'
import { CodedError, hasCode, shortReasonOf } from '../../../core/base/error.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { steadyMs } from '../../../net/linux/clock.ts'
import { makeRandomBytes } from '../../../net/secure/crypto.ts'
import { isNoSpace } from '../../storage/disk.ts'
import type { BlockTagger } from '../files/block-tags.ts'
import { spaceOf } from '../files/free-space.ts'
import { TemporaryFile } from '../files/temporary-file.ts'
import { isScratchFull } from '../job-messages.ts'
import type { Job } from '../job-thread.ts'
import { openTagger } from './blocks.ts'
import { CopyIndex } from './copy-index.ts'
import { readInventory } from './inventory.ts'
import { readPass } from './pass.ts'
import {
  compressRecords,
  encodeRecord,
  encodeRecords,
  RecordReader,
  writeBytes,
} from './records.ts'
import type { RoundJob, RoundResult } from './rounds.ts'

type SendJob = Extract<RoundJob, { type: 'send' }>

/** After a pass this short, another pass would not shorten the pause noticeably. */
const shortPassMs = 100
/** Passes are repeated while each takes at most this fraction of the time of the one before. */
const convergence = 0.7
const pausesMax = 3

export async function send(input: SendJob, job: Job): Promise<RoundResult> {
  let sender: Sender | undefined
  try {
    sender = new Sender(input, job)
    return await sender.run()
  } catch (error) {
    const isFull = isNoSpace(error) || isScratchFull(error)
    throw isFull ? noSpace(input.stateDirectory, shortReasonOf(error)) : error
  } finally {
    sender?.close()
  }
}

class Sender {
  readonly #input: SendJob
  readonly #job: Job
  readonly #index: CopyIndex
  readonly #tagger: BlockTagger
  readonly #progress = { readBytes: 0, totalBytes: 0, sentBytes: 0 }
  #lastPass = { startedAtMs: 0, sizeBytes: 0 }

  constructor(input: SendJob, job: Job) {
    this.#input = input
    this.#job = job
    this.#index = new CopyIndex(input.stateDirectory, input.directories.length)
    this.#tagger = openTagger(this.#index.tagKey)
  }

  async run(): Promise<RoundResult> {
    const { stream } = this.#job
    const { directories, isRunning, isPrecopy } = this.#input
    const index = this.#index
    const records = new RecordReader(stream)
    const volumeCount = directories.length
    await writeBytes(
      stream,
      encodeRecord({ type: 'hello', roundId: index.roundId, volumeCount, ...index.tagKey }),
    )
    const { isMatching, isJournaled } = await records.expect('ready')
    if (!isMatching) await readInventory(records, index)
    // The receiver's error, such as a full disk, also ends the writes below.
    const done = records.expect('done')
    done.catch((error) => stream.destroy(error))

    await this.#sendPasses()
    const isUnchanged = isJournaled && this.#progress.sentBytes === 0
    const needsPause = isRunning && !isUnchanged
    const isPausing = needsPause && (isJournaled || !isPrecopy)
    const timeout = isPausing ? await this.#sendLastPass() : undefined
    // An incomplete copy keeps what it has received. A complete copy must stay as it is.
    if (timeout !== undefined && isJournaled) throw timeout
    const isComplete = !needsPause || (isPausing && timeout === undefined)
    const roundId = isUnchanged ? index.roundId : Buffer.from(makeRandomBytes(16)).toString('hex')
    // The receiver compares weights only before it changes a complete copy.
    const weightsBytes = isJournaled && !isUnchanged ? index.weigh() : []
    await writeBytes(stream, encodeRecord({ type: 'commit', roundId, isComplete, weightsBytes }))
    await done
    // The round has succeeded even if the index cannot be saved. The next round then rebuilds it.
    if (!isUnchanged) await index.save(roundId).catch(() => undefined)
    if (timeout !== undefined) throw timeout
    const { startedAtMs, sizeBytes: lastPassBytes } = this.#lastPass
    const ageMs = Math.round(steadyMs() - startedAtMs)
    return { isComplete, ageMs, sentBytes: this.#progress.sentBytes, lastPassBytes }
  }

  close(): void {
    this.#index.close()
    this.#tagger.close()
  }

  async #sendPasses(): Promise<void> {
    for (let previousMs = Infinity; ; ) {
      for (const batch of this.#pass(false)) await this.#write(compressRecords(batch))
      const passMs = steadyMs() - this.#lastPass.startedAtMs
      const isSmall = this.#lastPass.sizeBytes === 0 || passMs < shortPassMs
      if (!this.#input.isRunning || isSmall || passMs > previousMs * convergence) return
      previousMs = passMs
    }
  }

  /** Returns the error of the last pause if no pause was long enough. */
  async #sendLastPass(): Promise<CodedError | undefined> {
    for (let attempt = 1; ; attempt++) {
      // Even the scan of many files can outlast a pause. If a pass has since found no change, the copy
      // holds the state of one moment, and an empty pause only lets the caller check the volumes.
      const isSettled = attempt > 1 && this.#lastPass.sizeBytes === 0
      const discardPass = this.#index.entries.mark()
      const spool = this.#openSpool()
      try {
        const timeout = await this.#job
          .paused(() => (isSettled ? undefined : this.#fill(spool)))
          .catch((error: unknown) => {
            if (hasCode(error, 'timeout')) return error
            throw error
          })
        if (timeout === undefined) {
          // The stream may still hold a part when the next one is read.
          for (const part of spool.parts()) await this.#write(Buffer.from(part))
          return undefined
        }
        discardPass()
        if (attempt === pausesMax) return timeout
      } finally {
        spool.close()
      }
      await this.#sendPasses()
    }
  }

  #openSpool(): TemporaryFile {
    const { stateDirectory } = this.#input
    // The containers need the disk too, so the spool takes at most a tenth of the free space.
    const limitBytes = Math.floor(spaceOf(statfsSync(stateDirectory)).freeBytes / 10)
    return new TemporaryFile(stateDirectory, (totalBytes) => {
      if (totalBytes <= limitBytes) return
      const why = `they exceed a tenth of the free space, ${formatBytes(limitBytes)}`
      throw noSpace(stateDirectory, why)
    })
  }

  #fill(spool: TemporaryFile): undefined {
    for (const batch of this.#pass(true)) spool.append(batch)
  }

  *#pass(isPaused: boolean): Generator<Buffer> {
    this.#lastPass = { startedAtMs: steadyMs(), sizeBytes: 0 }
    const changes = readPass({
      directories: this.#input.directories,
      index: this.#index,
      tagger: this.#tagger,
      isPaused,
      onListed: (sizeBytes) => this.#count('totalBytes', sizeBytes),
      onRead: (sizeBytes) => this.#count('readBytes', sizeBytes),
    })
    for (const batch of encodeRecords(changes)) {
      this.#lastPass.sizeBytes += batch.length
      yield batch
    }
  }

  async #write(chunk: Uint8Array): Promise<void> {
    await writeBytes(this.#job.stream, chunk)
    this.#count('sentBytes', chunk.length)
  }

  #count(counter: 'readBytes' | 'totalBytes' | 'sentBytes', sizeBytes: number): void {
    this.#progress[counter] += sizeBytes
    this.#job.progress(this.#progress)
  }
}

function noSpace(directory: string, why: string): CodedError {
  return new CodedError(
    'resource-exhausted',
    `the volume's node cannot store the changes in ${directory} (${why}), so the copy was not updated; free space on that disk`,
  )
}
