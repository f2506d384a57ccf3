// Sends single layers of an image, from any offset. See node-images.ts for the protocol.
//
// A node that is already sending a layer refers a new requester to the previous requester, which
// passes the layer on while it arrives. The requesters thus form a chain, in which every link
// carries the layer once:
//
//   node with the image --> first requester --> second requester --> ...

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { TrafficProfile } from '../../core/object/traffic-profile.ts'
import type { ImageReference } from '../../core/spec/image.ts'
import type { MemberPeer } from '../../net/cluster/connection.ts'
import { formatAddress } from '../../net/cluster/tcp.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { isDiskFull } from '../containers/disk-reclaimer.ts'
import type { PartialLayer } from '../containers/images/partial-layer.ts'
import type { ExportedImage, LocalImages } from '../containers/neighbor-images.ts'
import type { DeltaSender } from './delta-sender.ts'
import { answers, descriptionBytesMax, type ImageHeader, send } from './image-streams.ts'
import { encodeManifests } from './node-manifests.ts'
import type { Transfer } from './transfer-queue.ts'

export interface LayerSenderOptions {
  readonly images: Pick<LocalImages, 'has' | 'export' | 'unpacked'>
  /** Returns undefined on a worker, which sends no deltas. */
  readonly trafficProfile: () => TrafficProfile | undefined
  readonly log: Log
  /** The layers that this node is receiving, by the image's name and the layer's digest. */
  readonly arriving: ReadonlyMap<string, PartialLayer>
  /** Runs a transfer as soon as the limits on concurrent transfers allow it. */
  readonly enqueue: (peer: MemberPeer, stream: MuxStream, transfer: Transfer) => Promise<void>
}

interface LayerRequest {
  readonly peer: MemberPeer
  readonly stream: MuxStream
  readonly header: ImageHeader
  readonly image: ImageReference
}

export class LayerSender {
  readonly #options: LayerSenderOptions
  /** The ID and address of the last node of each chain whose first node this node is serving. */
  readonly #chains = new Map<string, string>()
  #deltas: DeltaSender | undefined

  constructor(options: LayerSenderOptions) {
    this.#options = options
  }

  /** Offers the image, and describes it if the requester accepts the offer. */
  async describe({ stream, image }: LayerRequest): Promise<void> {
    if (!(await this.#options.images.has(image, stream.signal))) return
    await stream.write(Uint8Array.of(answers.layers))
    if ((await stream.read()) === undefined) return
    await this.#withExport(image, stream.signal, async (exported) => {
      const { source, layers, hasManifest } = exported
      const config = Buffer.from(source).toString('base64')
      const sizes = layers.map(({ archiveBytes }) => archiveBytes)
      const manifests = encodeManifests(exported.manifests ?? [])
      const deltas = this.#options.images.unpacked && this.#options.trafficProfile()
      const whole = JSON.stringify({ config, sizes, hasManifest, manifests, deltas })
      // The requester asks separately for manifests that do not fit.
      const isFitting = whole.length <= descriptionBytesMax
      const json = isFitting ? whole : JSON.stringify({ config, sizes, hasManifest, deltas })
      await stream.write(Buffer.from(json))
      stream.end()
      // The export stays open for the requests for layers, until the requester closes this stream.
      await stream.closed()
    })
  }

  /** Sends the layer that the header names, or refers the requester to another node. */
  async sendLayer(request: LayerRequest): Promise<void> {
    const { peer, stream, header } = request
    const key = `${header.image} ${header.layer}`
    const { follower, port } = header
    // If a manager has relayed the request, the requester's address is unknown.
    if (follower !== peer.nodeId || port === undefined) return await this.#send(request, key)
    const last = this.#chains.get(key)
    const own = `${follower} ${formatAddress({ host: peer.host, port })}`
    this.#chains.set(key, own)
    if (last === undefined) {
      return await this.#send(request, key).finally(() => this.#chains.delete(key))
    }
    if (last === own) return await this.#send(request, key)
    await stream.write(Buffer.concat([Uint8Array.of(answers.referral), Buffer.from(last)]))
  }

  async #send(request: LayerRequest, key: string): Promise<void> {
    const { peer, stream, header, image } = request
    const { arriving, enqueue, trafficProfile } = this.#options
    const { signal } = stream
    const { offset = 0 } = header
    // The response begins only in its turn, so that the requester does not report a stalled download.
    const sendContent = (content: AsyncIterable<Uint8Array>): Promise<void> =>
      enqueue(peer, stream, async (sink) => {
        await sink.write(Uint8Array.of(answers.data))
        await send(content, sink, trafficProfile())
      })
    const partial = arriving.get(key)
    if (partial !== undefined) return await sendContent(partial.follow(offset, signal))
    await this.#withExport(image, signal, async ({ layers }) => {
      // The requester's permit covers only the layers of this image.
      const layer = layers.find(({ diffId }) => diffId === header.layer)
      if (layer === undefined) return
      if (header.held !== undefined) return await this.#sendDelta(request, layer.diffId)
      await sendContent(skipped(layer.content(), offset, signal))
    })
  }

  /** Sends nothing if the requester has no similar layer, because a relay may then be its better source. */
  async #sendDelta({ peer, stream, header }: LayerRequest, diffId: string): Promise<void> {
    const { images, trafficProfile, enqueue, log } = this.#options
    const [{ held = [], offset = 0, skip = 0 }, { signal }] = [header, stream]
    if (images.unpacked === undefined || trafficProfile() === undefined) return
    const { DeltaSender } = await import('./delta-sender.ts')
    this.#deltas ??= new DeltaSender(images.unpacked, log)
    const base = await this.#deltas.chooseBase(diffId, held, signal)
    if (base === undefined) return
    // On any other link, the time of the computation could exceed the time that it saves.
    const isThorough = trafficProfile() === 'metered'
    const delta = this.#deltas.read({ diffId, base }, { offset, skip, isThorough, signal })
    await enqueue(peer, stream, async (sink) => {
      await sink.write(Buffer.concat([Uint8Array.of(answers.delta), Buffer.from(base)]))
      for await (const bytes of delta) await sink.write(bytes)
    })
  }

  async #withExport(
    image: ImageReference,
    signal: AbortSignal,
    use: (exported: ExportedImage) => Promise<void>,
  ): Promise<void> {
    const exported = await this.#options.images.export(image, signal).catch((error: unknown) => {
      // The requester then asks for the whole archive, which needs no space on this node.
      throw isDiskFull(error) ? new CodedError('not-supported', reasonOf(error)) : error
    })
    if (exported === undefined) throw new CodedError('not-found', 'the image has been removed')
    await use(exported).finally(exported.close)
  }
}

async function* skipped(
  content: AsyncIterable<Uint8Array>,
  offset: number,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  let leftBytes = offset
  for await (const bytes of content) {
    signal.throwIfAborted()
    if (bytes.length > leftBytes) yield bytes.subarray(leftBytes)
    leftBytes = Math.max(0, leftBytes - bytes.length)
  }
}
