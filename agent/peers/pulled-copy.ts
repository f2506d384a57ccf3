// A worker's side of a pull through a manager (registry-cache.ts).

import { CodedError } from '../../core/base/error.ts'
import { minuteMs } from '../../core/base/time.ts'
import type { OnDownload } from '../../core/object/image-download.ts'
import { formatImage, type ImageReference, parseImage } from '../../core/spec/image.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { Backoff } from '../../net/base/backoff.ts'
import { readLines } from '../../net/base/streams.ts'
import type { Clock } from '../base/clock.ts'
import { isDiskFull } from '../containers/disk-reclaimer.ts'
import type { BringOptions, LocalImages } from '../containers/neighbor-images.ts'
import { answers, contentOf, type ImageOffer, isLostManager } from './image-streams.ts'

interface Request<Manager> extends BringOptions {
  readonly managers: readonly Manager[]
  readonly ask: (manager: Manager) => Promise<ImageOffer>
  readonly bring: (exact: ImageReference, onDownload: OnDownload) => Promise<boolean>
  readonly images: Pick<LocalImages, 'has' | 'export' | 'assemble'>
  readonly clock: Clock
  readonly signal: AbortSignal
}

/** After a dropout or a manager's restart, the registry would send whole layers, so the worker waits this long. */
const dropoutMsMax = 2 * minuteMs
const backoffLimits = { firstMs: 1_000, maxMs: 15_000 }

/**
 * Reports whether a manager has supplied the image. The managers are asked in a fixed order, so that only one
 * of them pulls and keeps each version. Throws `disk-full`, or the signal's reason.
 */
export async function copyPulled<
  Manager extends Pick<ImageOffer, 'role'> & { readonly id: string },
>(image: ImageReference, request: Request<Manager>): Promise<boolean> {
  const { ask, bring, images, clock, signal } = request
  const backoff = new Backoff(backoffLimits, clock)
  let managers = request.managers.toSorted((a, b) => (a.id < b.id ? -1 : 1))
  // The wait starts again whenever a download gets further, and a manager that never answers is not awaited.
  let untilMs = clock.steadyMs() + dropoutMsMax
  const reached = new Map<string, number>()
  const onDownload: OnDownload = (count) => {
    if (count.doneBytes > (reached.get(count.source) ?? -1)) {
      reached.set(count.source, count.doneBytes)
      untilMs = clock.steadyMs() + dropoutMsMax
    }
    request.onDownload?.(count)
  }
  const willing = new Set<Manager>()
  for (;;) {
    for (const manager of managers) {
      try {
        const offer = await ask(manager)
        willing.add(manager)
        const exact = await untilAborted(awaitPull(offer, image, onDownload), signal).finally(() =>
          offer.stream.reset(),
        )
        const isHere =
          exact && ((await images.has(exact, signal)) || (await bring(exact, onDownload)))
        const copy = isHere ? await images.export(exact, signal) : undefined
        if (copy === undefined)
          throw new CodedError('not-found', 'the manager has not sent the image')
        // This only adds the name under which the task looks for the image.
        const download = async () => new Map()
        await images.assemble(copy.source, { image, download, signal }).finally(copy.close)
        return true
      } catch (error) {
        signal.throwIfAborted()
        if (isDiskFull(error)) throw error
        if (!isLostManager(manager, error)) managers = managers.filter((each) => each !== manager)
      }
    }
    if (!managers.some((each) => willing.has(each)) || clock.steadyMs() >= untilMs) return false
    await clock.sleep(backoff.nextMs(), signal)
  }
}

/** Accepts the offer. Returns the name under which the manager has the image, if it has got it. */
async function awaitPull(
  offer: ImageOffer,
  { domain, path }: ImageReference,
  onDownload: OnDownload,
): Promise<ImageReference | undefined> {
  if (offer.answer !== answers.pull) return undefined
  await offer.stream.write(Uint8Array.of(answers.pull))
  const source = { source: domain, sourceType: 'registry' } as const
  let knownBytes = 0
  for await (const line of readLines(contentOf(offer, undefined))) {
    if (line.startsWith('sha256:')) {
      // A complete download does not count as stalled while this node waits for its turn.
      if (knownBytes > 0) onDownload({ ...source, doneBytes: knownBytes, totalBytes: knownBytes })
      return parseImage(formatImage({ domain, path, digest: line }))
    }
    const [doneBytes = 0, totalBytes = 0] = line.split(' ').map(Number)
    knownBytes = totalBytes
    onDownload({ ...source, doneBytes, totalBytes, isTotalPartial: true })
  }
  return undefined
}
