// Images between nodes: who lacks one asks the others for it, a few at a time, and takes it from the
// first that has it. What travels is an archive of `docker save`, compressed, without the layers that the
// asker has.
//
//   asker -- image, layers I have --> node     no such image: the stream ends at once
//         <-- 1 | zstd of the archive --
//
// A worker gets what a task of its needs (image-permits.ts), a manager all that it asks for.
//
// An image that is asked for by its id is taken from anybody, for its id is its digest. What a name or
// a registry's digest stands for is a manager's word alone: one bad worker must not run its images on
// all other nodes. Nor may one hold up theirs: who says that it has the image and sends none is asked last
// from then on, and gets one image at a time itself.

import { Readable } from 'node:stream'
import { constants, createZstdCompress } from 'node:zlib'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { formatImage, type ImageReference, parseImage } from '../../core/spec/image.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { createSemaphore, type Semaphore } from '../../net/base/semaphore.ts'
import type { MemberPeer, PeerHandlers, StreamHandler } from '../../net/cluster/connection.ts'
import { struct, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import type { LocalImages, Neighbors } from '../containers/neighbor-images.ts'
import type { NodeStreams, RelayRow } from './node-streams.ts'

export interface ImagePermits {
  /** Whether the node may have the image of that name, or digest. False also where nobody can tell. */
  readonly mayHave: (nodeId: NodeId, image: string) => Promise<boolean>
  /** What a manager answers nodes. */
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

export const imageKind = 'image.fetch'

export interface NodeImagesOptions {
  readonly ownId: NodeId
  readonly streams: Pick<NodeStreams, 'open'>
  readonly members: () => readonly { readonly id: NodeId; readonly role: 'manager' | 'worker' }[]
  readonly images: LocalImages
  readonly permits: Pick<ImagePermits, 'mayHave'>
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}

export interface NodeImages extends Neighbors {
  readonly handlers: { readonly streams: Readonly<Record<string, StreamHandler>> }
  /** Throws permission-denied unless the node may have the image that the header names. */
  readonly check: NonNullable<RelayRow['check']>
}

/** Nodes that are asked at once, and in all. */
const askedMax = 8
const askedInAllMax = 64
/** For a node to say whether it has the image. */
const answerMsMax = 4_000
/** Images that a node sends at once: the others wait, and may ask one that has got it meanwhile. */
const sentMax = 3
/** So long a worker may let us wait: for its turn to come, and for bytes that come slower than this. */
const waitMsMax = 60_000
const bytesPerMsMin = 4
const nameTextMax = 512
const layersMax = 2_000
const digestPattern = /^sha256:[a-f0-9]{64}$/
/** Quick above all: the network between nodes is often as fast as this. */
const compression = { params: { [constants.ZSTD_c_compressionLevel]: 1 } }

const readHeader = struct('header', { image: text(nameTextMax), layers: layersIn })

export function createNodeImages(options: NodeImagesOptions): NodeImages {
  const fetcher = new ImageFetcher(options)
  const sender = new ImageSender(options)
  return {
    bring: (image, signal) => fetcher.bring(image, signal),
    check: (peer, header) => sender.check(peer, header),
    handlers: {
      streams: {
        [imageKind]: {
          from: ['manager', 'worker'],
          handle: (peer, stream) => sender.answer(peer, stream),
        },
      },
    },
  }
}

/** A node that has the image, and the stream on which it comes. */
interface ImageOffer {
  readonly nodeId: NodeId
  readonly role: 'manager' | 'worker'
  readonly stream: MuxStream
  /** What has come behind the first byte. */
  readonly head: Uint8Array
}

interface ImageSearch {
  readonly image: ImageReference
  readonly name: string
  readonly header: object
  readonly signal: AbortSignal
}

type Member = ReturnType<NodeImagesOptions['members']>[number]

/** The side that lacks images. */
class ImageFetcher {
  readonly #options: NodeImagesOptions
  /** Nodes that had an image, and did not send it. */
  readonly #unwilling = new Set<NodeId>()

  constructor(options: NodeImagesOptions) {
    this.#options = options
  }

  /** True once the image is in this node's store. */
  async bring(image: ImageReference, signal: AbortSignal): Promise<boolean> {
    const name = formatImage(image)
    const layers = this.#options.images.layers().slice(0, layersMax)
    const search = { image, name, header: { image: name, layers }, signal }
    let left = this.#candidates(image)
    while (left.length > 0) {
      const asked = left.slice(0, askedMax).map((member) => this.#ask(member, search))
      const offer = await Promise.any(asked).catch(() => undefined)
      signal.throwIfAborted()
      if (offer === undefined) {
        left = left.slice(askedMax)
        continue
      }
      // The others need not send more.
      for (const each of asked) {
        each.then((other) => other !== offer && other.stream.reset()).catch(() => undefined)
      }
      if (await this.#take(offer, search)) return true
      left = left.filter(({ id }) => id !== offer.nodeId)
    }
    return false
  }

  /** Whom to ask, managers first, and last those that have failed us. */
  #candidates(image: ImageReference): readonly Member[] {
    const { ownId, members, clock } = this.#options
    const others = members().filter(({ id }) => id !== ownId)
    const managers = others.filter(({ role }) => role === 'manager')
    const workers = image.digest === undefined ? [] : others.filter(({ role }) => role === 'worker')
    const all = [...managers, ...rotated(workers, clock.steadyMs())].slice(0, askedInAllMax)
    const isUnwilling = ({ id }: Member): number => Number(this.#unwilling.has(id))
    return all.toSorted((a, b) => isUnwilling(a) - isUnwilling(b))
  }

  /** Rejects if the node has not got the image, or does not answer in time. */
  async #ask({ id: nodeId, role }: Member, { header, signal }: ImageSearch): Promise<ImageOffer> {
    const { streams, clock } = this.#options
    return await withDeadline({ clock, timeoutMs: answerMsMax }, async (deadline) => {
      const either = AbortSignal.any([signal, deadline])
      const stream = await streams.open(nodeId, { kind: imageKind, header, signal: either })
      const giveUp = (): void => stream.reset()
      either.addEventListener('abort', giveUp, { once: true })
      const first = await stream.read()
      either.removeEventListener('abort', giveUp)
      if (first?.[0] === 1) return { nodeId, role, stream, head: first.subarray(1) }
      stream.reset()
      throw new CodedError('not-found', `node ${nodeId} has no such image`)
    })
  }

  /** False if the node did not send it after all. */
  async #take(offer: ImageOffer, { image, name, signal }: ImageSearch): Promise<boolean> {
    const { images, clock, log } = this.#options
    const { nodeId, stream, role } = offer
    const startMs = clock.steadyMs()
    const giveUp = (): void => stream.reset()
    signal.addEventListener('abort', giveUp, { once: true })
    try {
      const isTrusted = role === 'manager'
      const content = contentOf(offer, isTrusted ? undefined : clock)
      await images.take(content, { image, isTrusted, signal })
      this.#unwilling.delete(nodeId)
      const ms = Math.round(clock.steadyMs() - startMs)
      log('info', 'image.from-node', { image: name, node: nodeId, ms })
      return true
    } catch (error) {
      signal.throwIfAborted()
      this.#unwilling.add(nodeId)
      log('warn', 'image.not-from-node', { image: name, node: nodeId, reason: reasonOf(error) })
      return false
    } finally {
      signal.removeEventListener('abort', giveUp)
      stream.reset()
    }
  }
}

/** The side that has them. */
class ImageSender {
  readonly #options: NodeImagesOptions
  readonly #sending = createSemaphore(sentMax)
  /** One for each worker, however many of its tasks want something. */
  readonly #sendingTo = new Map<NodeId, Semaphore>()

  constructor(options: NodeImagesOptions) {
    this.#options = options
  }

  async check({ nodeId, role }: MemberPeer, header: unknown): Promise<void> {
    const { image } = readHeader(header)
    if (role === 'manager' || (await this.#options.permits.mayHave(nodeId, image))) return
    const text = `node ${nodeId} has no task that needs image ${image}`
    throw new CodedError('permission-denied', text)
  }

  async answer(peer: MemberPeer, stream: MuxStream): Promise<void> {
    const { ownId, images } = this.#options
    await this.check(peer, stream.header)
    const header = readHeader(stream.header)
    const image = parseImage(header.image)
    const { signal } = stream
    const without = header.layers
    try {
      const archive =
        image === undefined ? undefined : await images.open(image, { without, signal })
      if (archive !== undefined) {
        await stream.write(Uint8Array.of(1))
        const run = (): Promise<void> => this.#sending.run(() => send(archive, stream), signal)
        // A manager may ask for many.
        await (peer.role === 'manager' ? run() : this.#semaphoreOf(peer.nodeId).run(run, signal))
      }
    } catch (error) {
      throw unreadable(error, ownId)
    }
    stream.end()
  }

  #semaphoreOf(nodeId: NodeId): Semaphore {
    const semaphore = this.#sendingTo.get(nodeId) ?? createSemaphore(1)
    this.#sendingTo.set(nodeId, semaphore)
    return semaphore
  }
}

/** An image may be removed while it is sent, or its disk fail: the asker turns to another node. */
function unreadable(error: unknown, ownId: NodeId): unknown {
  const isSystems = error instanceof Error && 'code' in error && !(error instanceof CodedError)
  if (!isSystems) return error
  const text = `node ${ownId} cannot read its image: ${error.message}`
  return new CodedError('unavailable', text, { cause: error })
}

async function send(archive: AsyncIterable<Uint8Array>, stream: MuxStream): Promise<void> {
  const packed = createZstdCompress(compression)
  const source = Readable.from(archive, { objectMode: false })
  source.on('error', (error) => packed.destroy(error))
  try {
    for await (const bytes of source.pipe(packed)) await stream.write(bytes)
  } finally {
    source.destroy()
    packed.destroy()
  }
}

/** What comes behind the first byte. With a clock the stream is reset when it lets us wait too long. */
async function* contentOf(
  { stream, head }: { readonly stream: MuxStream; readonly head: Uint8Array },
  clock: NodeImagesOptions['clock'] | undefined,
): AsyncGenerator<Uint8Array> {
  if (head.length > 0) yield head
  const late = new CodedError('timeout', 'it has the image and does not send it')
  let leftMs = waitMsMax
  for (;;) {
    const sinceMs = clock?.steadyMs() ?? 0
    const cancel = clock?.after(Math.max(1, leftMs), () => stream.reset(late))
    const bytes = await stream.read().finally(cancel)
    if (bytes === undefined) return
    const waitedMs = (clock?.steadyMs() ?? 0) - sinceMs
    leftMs = Math.min(waitMsMax, leftMs - waitedMs + bytes.length / bytesPerMsMin)
    yield bytes
  }
}

function layersIn(value: unknown): readonly string[] {
  if (!Array.isArray(value) || value.length > layersMax) return []
  return value.filter((id) => typeof id === 'string' && digestPattern.test(id))
}

/** Another one first each time: not all nodes shall ask the same. */
function rotated<T>(all: readonly T[], turn: number): readonly T[] {
  const at = all.length === 0 ? 0 : Math.floor(turn) % all.length
  return [...all.slice(at), ...all.slice(0, at)]
}
