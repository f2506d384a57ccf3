// Downloads the layers of an image that this node lacks. See node-images.ts for the protocol.
//
// The origin is the node that offered the image. It supplies the image configuration, which is
// verified against the requested digest and lists the digests of the layers. A layer may therefore
// come from any node, including a relay to which the origin refers (layer-sender.ts), or from the
// file of an interrupted transfer.

import { rm } from 'node:fs/promises'
import { parseNodeAddress } from '../../core/base/address.ts'
import { present } from '../../core/base/assert.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { parseJson } from '../../core/base/loose-json.ts'
import type { OnDownload } from '../../core/object/image-download.ts'
import { formatImage, type ImageReference } from '../../core/spec/image.ts'
import { withDeadline } from '../../net/base/abort.ts'
import type { Address } from '../../net/cluster/tcp.ts'
import { count, flag, list, optional, struct, text, withDefault } from '../../net/wire/check.ts'
import type { Clock } from '../base/clock.ts'
import { digestOf } from '../base/sha256.ts'
import { isDiskFull } from '../containers/disk-reclaimer.ts'
import type { Arrival } from '../containers/images/delta/delta-reader.ts'
import { parseImageDocument } from '../containers/images/image-config.ts'
import { isProofOf } from '../containers/images/manifest-chain.ts'
import { PartialLayer } from '../containers/images/partial-layer.ts'
import { architectureName, isOwnPlatform, platformOf } from '../containers/images/platform.ts'
import { checkFreeSpace, withSpaceCheck } from '../containers/images/spool.ts'
import { unexpectedImageError } from '../containers/images/store-images.ts'
import type { LayerPlace, LocalImages } from '../containers/neighbor-images.ts'
import {
  answers,
  contentOf,
  decompressed,
  descriptionBytesMax,
  type HeldImage,
  type ImageOffer,
  imageKind,
  type Patience,
  readText,
} from './image-streams.ts'
import { manifestList } from './node-manifests.ts'
import type { NodeStreams } from './node-streams.ts'

export interface LayerReceiverOptions {
  readonly ownId: NodeId
  readonly streams: Pick<NodeStreams, 'open'>
  readonly members: () => readonly { readonly id: NodeId }[]
  readonly images: Pick<LocalImages, 'assemble' | 'checksManifests' | 'manifests' | 'unpacked'>
  /** Copies the image's manifests from any node into `images.manifests`. */
  readonly bringManifests: () => Promise<unknown>
  readonly listenPort: () => number | undefined
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
  /** The layers that this node is receiving, by the image's name and the layer's digest. */
  readonly arriving: Map<string, PartialLayer>
  /** The incomplete segment of the last delta, by the layer's digest. */
  readonly arrivals: Map<string, Arrival>
  readonly image: ImageReference
  readonly offer: ImageOffer
  readonly mayUseRelays: boolean
  /** Limits the delay that the origin may cause. It is undefined if the origin is a manager. */
  readonly patience: Patience | undefined
  readonly onDownload: OnDownload | undefined
  readonly signal: AbortSignal
}

/** A node to request a layer from. Only a relay has an address. */
interface Source {
  readonly nodeId: NodeId
  readonly address?: Address
}

/** A smaller layer is not worth a connection to another node. */
const relayedBytesMin = 2 * 1024 * 1024
/**
 * A slow relay must not slow down the nodes behind it. The receiver therefore tries the origin for
 * `trialMs` after each turn with the relay, and stays there if the origin is more than twice as fast.
 */
const turnsMs = { first: 4_000, growth: 4, max: 64_000 }
const trialMs = 1_000
/** A trial slows down the whole chain, so it is omitted if the relay will finish within this time. */
const trialWorthMs = 15_000
/** The request for a delta has about 2 kB, so a smaller layer is fetched whole. */
const deltaBytesMin = 32 * 1024
/**
 * A delta takes time to compute. Unless the cluster is metered, a layer is therefore fetched whole while
 * it arrives at 40 Mbit/s, or will be complete within a few seconds.
 */
const fastLink = { checkMs: 2_000, bytesPerMs: 5_000, remainingMs: 3_000 }

const readDescription = struct('description', {
  config: text(descriptionBytesMax),
  sizes: list(count(), 1_000),
  hasManifest: flag,
  manifests: withDefault(manifestList, []),
  /** The cluster's traffic profile, if the node sends deltas. */
  deltas: optional(text(32)),
})

/** Performs one download. */
export class LayerReceiver {
  readonly #options: LayerReceiverOptions
  readonly #name: string
  /** The missing layers, by their keys in `arriving`. */
  readonly #layers = new Map<string, PartialLayer>()
  /** Becomes false if a relay cannot be dialed, because the next attempt would waste time as well. */
  #canDialRelays = true

  constructor(options: LayerReceiverOptions) {
    this.#options = options
    this.#name = formatImage(options.image)
  }

  /**
   * Adds the image to this node. Returns false if the origin can only send the image as an archive.
   * Throws `permission-denied` if the offered image is not proved to be the requested one, or the error of the transfer.
   */
  async receive(): Promise<boolean> {
    const { images, image, offer, arriving, signal } = this.#options
    const description = await this.#describe().catch((error: unknown) => {
      if (!hasCode(error, 'not-supported')) throw error
    })
    if (description === undefined) {
      if (offer.role !== 'manager') await this.#options.bringManifests()
      return false
    }
    const source = Buffer.from(description.config, 'base64')
    if (!(await this.#verify(source, description))) return false
    const { diffIds } = parseImageDocument(source.toString('utf8'))
    const sizeOf = (diffId: string): number => description.sizes[diffIds.indexOf(diffId)] ?? 0
    let isResumable = false
    try {
      await images.assemble(source, {
        image,
        signal,
        download: async (missing, place) => {
          for (const diffId of missing) this.#register(place, { diffId, sizeBytes: sizeOf(diffId) })
          const layers = [...this.#layers.values()]
          for (const layer of layers) await layer.open()
          for (const layer of layers) await this.#download(layer, place, description.deltas)
          return new Map(
            layers.map(({ diffId, path, sizeBytes }) => [
              diffId,
              { path, offset: 0, size: sizeBytes },
            ]),
          )
        },
      })
      return true
    } catch (error) {
      isResumable = !isDiskFull(error)
      throw error
    } finally {
      for (const [key, layer] of this.#layers) {
        if (!isResumable) await rm(layer.path, { force: true }).catch(() => undefined)
        layer.close()
        if (arriving.get(key) === layer) arriving.delete(key)
      }
    }
  }

  /**
   * Checks that the configuration belongs to the requested digest. A manager is trusted as far as no
   * manifest contradicts it. Returns false if only the origin's archive contains the proof.
   */
  async #verify(
    source: Buffer,
    { manifests: offered, hasManifest }: ReturnType<typeof readDescription>,
  ): Promise<boolean> {
    const { images, offer, bringManifests } = this.#options
    const { digest } = this.#options.image
    const [id, isManager] = [digestOf(source), offer.role === 'manager']
    if (id === digest || (isManager && digest === undefined)) return true
    let chain = await images.manifests.follow(digest ?? '', { offered })
    if (chain.type === 'incomplete' && chain.documents.length > 0) {
      const platform = platformOf({ platform: parseJson(source.toString('utf8')) })
      if (!isOwnPlatform(platform)) throw refusal(`its image is for ${platform.architecture}`)
    }
    if (isManager && chain.type !== 'complete') return true
    if (chain.type === 'incomplete') {
      if (hasManifest && images.checksManifests) return false
      await bringManifests()
      chain = await images.manifests.follow(digest ?? '')
    }
    if (isProofOf(chain, id)) return true
    if (chain.type === 'complete') throw unexpectedImageError(id)
    if (chain.type === 'other-platform') {
      throw refusal(`the image is not available for ${architectureName()}`)
    }
    throw refusal('no node has the manifest that proves its digest')
  }

  async #describe(): Promise<ReturnType<typeof readDescription>> {
    const { offer, patience } = this.#options
    await offer.stream.write(Uint8Array.of(answers.layers))
    return readDescription(parseJson(await readText(contentOf(offer, patience))))
  }

  #register({ directory }: LayerPlace, layer: Pick<PartialLayer, 'diffId' | 'sizeBytes'>): void {
    const { arriving } = this.#options
    const partial = new PartialLayer(directory, layer)
    const key = `${this.#name} ${layer.diffId}`
    this.#layers.set(key, partial)
    if (!arriving.has(key)) arriving.set(key, partial)
  }

  async #download(layer: PartialLayer, place: LayerPlace, profile?: string): Promise<void> {
    const { offer, images, signal } = this.#options
    const origin = { nodeId: offer.nodeId }
    const complete = async (until = signal): Promise<void> => {
      if (layer.missingBytes > 0) await this.#request(layer, { place, from: origin, signal: until })
    }
    const check = (): Promise<number> => checkFreeSpace(place.directory, layer.missingBytes)
    await (place.reclaimer?.withRoom(layer.missingBytes, check) ?? check())
    let isMixed = layer.storedBytes > 0
    const fetchWhole = async (until: AbortSignal): Promise<void> => {
      const { mayUseRelays } = this.#options
      if (layer.missingBytes >= relayedBytesMin && mayUseRelays && this.#canDialRelays) {
        const request = { place, from: origin, signal: until, mayFollow: true }
        const relay = await this.#request(layer, request)
        isMixed ||= relay !== undefined
        if (relay !== undefined) await this.#follow(layer, { place, relay, until })
      }
      await complete(until)
    }
    const hasDeltas = profile !== undefined && offer.role === 'manager'
    const hasOlder = (images.unpacked?.recentImages().length ?? 0) > 0
    if (hasDeltas && hasOlder && layer.missingBytes >= deltaBytesMin) {
      if (profile !== 'metered') await this.#whileFast(layer, fetchWhole)
      isMixed ||= layer.missingBytes > 0
      if (layer.missingBytes > 0) await this.#requestDelta(layer, place)
    }
    await fetchWhole(signal)
    if (await layer.verify()) return
    // The origin is not to blame for the data of a relay, of an earlier transfer or of a delta's base.
    if (isMixed) await complete()
    if (isMixed && (await layer.verify())) return
    const text = `the data that node ${origin.nodeId} sent does not match the digest of layer ${layer.diffId}`
    throw new CodedError('damaged-data', text)
  }

  /** Runs a download, and ends it early if the link is slow. */
  async #whileFast(
    layer: PartialLayer,
    download: (until: AbortSignal) => Promise<void>,
  ): Promise<void> {
    const { clock, signal } = this.#options
    const slow = new AbortController()
    const checkLater = (startBytes: number): (() => void) =>
      clock.after(fastLink.checkMs, () => {
        const rate = (layer.storedBytes - startBytes) / fastLink.checkMs
        const isFast =
          rate >= fastLink.bytesPerMs || layer.missingBytes <= rate * fastLink.remainingMs
        if (isFast) cancel = checkLater(layer.storedBytes)
        else slow.abort(new CodedError('timeout', 'the link is slow'))
      })
    let cancel = checkLater(layer.storedBytes)
    try {
      await download(AbortSignal.any([signal, slow.signal]))
    } catch (error) {
      if (!slow.signal.aborted || signal.aborted) throw error
    } finally {
      cancel()
    }
  }

  /**
   * Leaves the layer incomplete if there is no usable delta. A lost connection is thrown instead, so that
   * the next attempt resumes the delta.
   */
  async #requestDelta(layer: PartialLayer, place: LayerPlace): Promise<void> {
    const { offer, images, arrivals, signal, log } = this.#options
    for (const diffId of arrivals.keys()) if (diffId !== layer.diffId) arrivals.delete(diffId)
    arrivals.set(layer.diffId, arrivals.get(layer.diffId) ?? {})
    const { findHeldImages } = await import('./delta-receiver.ts')
    const held = await findHeldImages(present(images.unpacked, 'the unpacked layers'))
    await this.#request(layer, { place, from: { nodeId: offer.nodeId }, signal, held }).catch(
      (error: unknown) => {
        if (hasCode(error, 'not-found')) return
        if (!hasCode(error, 'damaged-data')) throw error
        log('warn', 'image.delta-unused', { layer: layer.diffId, reason: error.message })
      },
    )
    arrivals.clear()
  }

  /** Downloads from a relay until the layer is complete, the relay fails or the origin is faster. */
  async #follow(
    layer: PartialLayer,
    {
      place,
      relay,
      until,
    }: { readonly place: LayerPlace; readonly relay: Source; readonly until: AbortSignal },
  ): Promise<void> {
    const { offer, clock } = this.#options
    /** Returns the bytes per millisecond, or undefined if the request ended before the time was up. */
    const measure = (from: Source, timeoutMs: number): Promise<number | undefined> =>
      withDeadline({ clock, timeoutMs }, async (deadline) => {
        const startBytes = layer.storedBytes
        const signal = AbortSignal.any([until, deadline])
        // A failure that is not the relay's occurs again in the request to the origin that follows.
        await this.#request(layer, { place, from, signal }).catch(() => undefined)
        const isGoingOn = deadline.aborted && layer.missingBytes > 0
        return isGoingOn ? (layer.storedBytes - startBytes) / timeoutMs : undefined
      })
    for (let ms = turnsMs.first; ; ms = Math.min(turnsMs.max, ms * turnsMs.growth)) {
      const relayRate = await measure(relay, ms)
      if (relayRate === undefined || !this.#canDialRelays) return
      if (layer.missingBytes < relayRate * trialWorthMs) continue
      const originRate = await measure({ nodeId: offer.nodeId }, trialMs)
      if (originRate === undefined || originRate > 2 * relayRate) return
    }
  }

  /** Requests the remainder of a layer. Returns the relay if the node responds with a referral. */
  async #request(
    layer: PartialLayer,
    request: {
      readonly place: LayerPlace
      readonly from: Source
      readonly signal: AbortSignal
      readonly mayFollow?: boolean
      readonly held?: readonly HeldImage[]
    },
  ): Promise<Source | undefined> {
    const { ownId, streams, members, listenPort, offer, images } = this.#options
    const { place, signal, mayFollow, held } = request
    const { nodeId: from, address: directAddress } = request.from
    const arrival = (held && this.#options.arrivals.get(layer.diffId)) ?? {}
    const wanted = { image: this.#name, layer: layer.diffId, offset: layer.storedBytes }
    const header =
      mayFollow === true
        ? { ...wanted, follower: ownId, ...defined({ port: listenPort() }) }
        : { ...wanted, ...defined({ held, skip: arrival.segment?.filled }) }
    const stream = await streams
      .open(from, { kind: imageKind, header, signal, ...defined({ directAddress }) })
      .catch((error: unknown) => {
        if (directAddress !== undefined) this.#canDialRelays = false
        throw error
      })
    const giveUp = (): void => stream.reset()
    signal.addEventListener('abort', giveUp, { once: true })
    try {
      signal.throwIfAborted()
      const patience = from === offer.nodeId ? this.#options.patience : undefined
      const content = contentOf({ stream, head: new Uint8Array(0) }, patience)
      const first: Uint8Array | undefined = (await content.next()).value
      const head = first?.subarray(1) ?? new Uint8Array(0)
      const rest = contentOf({ stream, head }, patience)
      if (first?.[0] === answers.referral && mayFollow === true) {
        const [named, hostPort = ''] = (await readText(rest)).split(' ')
        const nodeId = members().find(({ id }) => id === named && id !== ownId)?.id
        const address = parseNodeAddress(hostPort)
        return nodeId === undefined || address === undefined ? undefined : { nodeId, address }
      }
      const unpacked = held && first?.[0] === answers.delta ? images.unpacked : undefined
      if (first?.[0] === answers.data || unpacked !== undefined) {
        const archive = unpacked
          ? (await import('./delta-receiver.ts')).applyResponse(unpacked, rest, {
              offset: wanted.offset,
              arrival,
              onBytes: () => this.#report(from),
            })
          : decompressed(rest)
        const data = withSpaceCheck(archive, place.directory, place.reclaimer)
        this.#report(from)
        await layer.append(data, () => this.#report(from))
      }
      if (layer.missingBytes === 0) return undefined
      throw new CodedError('not-found', `node ${from} did not send all of layer ${layer.diffId}`)
    } finally {
      signal.removeEventListener('abort', giveUp)
      stream.reset()
    }
  }

  #report(source: NodeId): void {
    let [doneBytes, totalBytes] = [0, 0]
    for (const { diffId, storedBytes, sizeBytes } of this.#layers.values()) {
      const arrivedBytes = this.#options.arrivals.get(diffId)?.segment?.filled ?? 0
      doneBytes += Math.min(storedBytes + arrivedBytes, sizeBytes)
      totalBytes += sizeBytes
    }
    this.#options.onDownload?.({ source, sourceType: 'node', doneBytes, totalBytes })
  }
}

function refusal(reason: string): CodedError {
  return new CodedError('permission-denied', reason)
}
