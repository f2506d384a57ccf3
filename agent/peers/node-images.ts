// Copies images between nodes. A node that lacks an image asks a few other nodes at a time, and
// downloads the layers that it lacks from the first node that has the image (layer-receiver.ts,
// layer-sender.ts). Each request is a stream, which a node closes if it lacks the image:
//
//   requester -- image, isByLayer -----------> node
//             <-- 2 --------------------------
//             -- 2 -------------------------->      (accepts the offer)
//             <-- configuration, layer sizes,
//                 manifests ------------------      (stays open until the download has ended)
//
//   requester -- image, layer, offset -------> node
//             <-- 1 | zstd-compressed data ---      or: 3 | ID and address of a relay
//
//   requester -- image, layer, offset, held -> manager
//             <-- 5 | base | delta -----------      or nothing (delta-sender.ts)
//
//   requester -- image, manifestsFor --------> node
//             <-- 4 | manifests --------------      (node-manifests.ts)
//
//   requester -- image, pullFor -------------> manager
//             <-- 6 --------------------------      or nothing (registry-cache.ts)
//             -- 6 -------------------------->      (accepts the offer)
//             <-- progress, digest -----------
//
// Agents of 0.3.0 send no manifests. Earlier agents neither send nor read `isByLayer`. They transfer a `docker save` archive without
// the layers that the requester already has:
//
//   requester -- image, layers --------------> node
//             <-- 1 | zstd-compressed archive
//
// A worker gets only the images that it needs (image-permits.ts). A manager gets any image.
//
// An image is accepted from any node if its ID is the requested digest, or if manifests lead from that
// digest to its ID. Only managers are trusted without such proof, so that a compromised worker cannot
// run its own images on other nodes.
//
// A node downloads one image at a time, so that a layer that several images share arrives only once.
//
// Two rules keep a worker from stalling downloads. If a node offers an image but does not send it,
// that node is asked last in later searches. In addition, each worker receives only one image at a
// time.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { OnDownload } from '../../core/object/image-download.ts'
import { isOnEachNode } from '../../core/object/node-scope.ts'
import { pullPolicyOf } from '../../core/object/pull-policy.ts'
import type { Task } from '../../core/object/task.ts'
import type { TrafficProfile } from '../../core/object/traffic-profile.ts'
import { formatImage, type ImageReference, parseImage } from '../../core/spec/image.ts'
import { parseRegistryAuth } from '../../core/spec/registry-login.ts'
import { untilAborted, withDeadline } from '../../net/base/abort.ts'
import { AdaptiveTimeout } from '../../net/base/adaptive-timeout.ts'
import { createSemaphore, type Semaphore } from '../../net/base/semaphore.ts'
import type { MemberPeer, PeerHandlers, StreamHandler } from '../../net/cluster/connection.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { isDiskFull, nodeDiskFull } from '../containers/disk-reclaimer.ts'
import type { Arrival } from '../containers/images/delta/delta-reader.ts'
import type { PartialLayer } from '../containers/images/partial-layer.ts'
import { architectureName } from '../containers/images/platform.ts'
import type {
  BringOptions,
  LocalImages,
  ManifestSource,
  Neighbors,
} from '../containers/neighbor-images.ts'
import {
  answers,
  contentOf,
  type ImageOffer,
  imageKind,
  isLostManager,
  layersMax,
  readHeader,
  send,
  waitMsMax,
} from './image-streams.ts'
import type { LayerSender } from './layer-sender.ts'
import type { NodeStreams, RelayRow } from './node-streams.ts'
import type { CachePlan, RegistryCache } from './registry-cache.ts'
import { type Transfer, TransferQueue } from './transfer-queue.ts'

export interface ImagePermits {
  /**
   * Reports whether the node may receive the image with this name or digest. On a worker, it also
   * returns false if no manager can be asked. On a manager, it throws if the leader cannot be asked.
   */
  readonly mayHave: (nodeId: NodeId, image: string) => Promise<boolean>
  /** The requests that a manager handles for other nodes. */
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

export { imageKind }

export interface NodeImagesOptions {
  readonly ownId: NodeId
  readonly streams: Pick<NodeStreams, 'open'>
  readonly members: () => readonly { readonly id: NodeId; readonly role: 'manager' | 'worker' }[]
  readonly isConnected: (nodeId: NodeId) => boolean
  readonly images: LocalImages
  readonly listenPort: () => number | undefined
  readonly permits: Pick<ImagePermits, 'mayHave'>
  /** Returns the cluster's setting on a manager, and undefined on a worker. */
  readonly trafficProfile?: () => TrafficProfile | undefined
  /** Returns undefined unless this node is a manager that should pull the image for the node. */
  readonly planPull?: (nodeId: NodeId, image: ImageReference) => Promise<CachePlan | undefined>
  readonly clock: Clock
  readonly log: Log
}

export interface NodeImages extends Neighbors, ManifestSource {
  readonly handlers: { readonly streams: Readonly<Record<string, StreamHandler>> }
  /**
   * Throws `permission-denied` unless the node is allowed to receive the image that is specified in
   * the header.
   */
  readonly check: NonNullable<RelayRow['check']>
}

/**
 * The maximum number of nodes that are asked for an image at the same time, and the maximum number
 * in total.
 */
const askedMax = 8
const askedInAllMax = 64
/**
 * How long a node may take to report whether it has the image. The time adapts to slow machines only
 * for managers, so that a worker cannot lengthen searches.
 */
const answerMsMax = 4_000
/** Leaves time for a direct connection to fail, and for the relay that follows. */
const manifestsMsMax = 8_000

export function createNodeImages(options: NodeImagesOptions): NodeImages {
  const arriving = new Map<string, PartialLayer>()
  const fetcher = new ImageFetcher(options, arriving)
  const sender = new ImageSender(options, arriving)
  return {
    bring: (image, signal, request) =>
      request?.pullFor !== undefined
        ? fetcher.bringPulled(image, { ...request, signal })
        : fetcher.bring(image, { ...request, signal }),
    bringManifests: (image, request) => fetcher.bringManifests(image, request),
    findManifest: (...request) => fetcher.findManifest(...request),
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

interface ImageSearch extends BringOptions {
  readonly image: ImageReference
  readonly name: string
  readonly signal: AbortSignal
  /** The managers that were lost during the transfer. */
  readonly lostManagers: Set<NodeId>
  /** The managers that did not say whether they have the image. */
  readonly silentManagers: Set<NodeId>
  /** The error of a transfer that did not fit on the disk. */
  diskFull?: CodedError
}

interface Question {
  readonly header: object
  readonly signal: AbortSignal
}

type Member = ReturnType<NodeImagesOptions['members']>[number]

/** Downloads images from other nodes. */
class ImageFetcher {
  readonly #options: NodeImagesOptions
  /** Nodes that offered an image but failed to send it. */
  readonly #failedSenders = new Set<NodeId>()
  /**
   * The download in progress, by the role of its sender. The roles are separate, so that a slow
   * worker cannot delay the images that managers send.
   */
  readonly #downloads = new Map<ImageOffer['role'], Promise<unknown>>()
  #downloadCount = 0
  readonly #arrivals = new Map<string, Arrival>()
  readonly #managerTimeouts = new Map<NodeId, AdaptiveTimeout>()
  readonly #arriving: Map<string, PartialLayer>

  constructor(options: NodeImagesOptions, arriving: Map<string, PartialLayer>) {
    this.#arriving = arriving
    this.#options = options
  }

  /** Downloads the image. Returns true once it is in this node's store. */
  async bring(
    image: ImageReference,
    request: Pick<ImageSearch, 'signal' | keyof BringOptions>,
  ): Promise<boolean> {
    const { images } = this.#options
    const { signal } = request
    const name = formatImage(image)
    const search: ImageSearch = {
      ...request,
      image,
      name,
      lostManagers: new Set(),
      silentManagers: new Set(),
    }
    let left = this.#candidates(image, request.isFromManagers)
    while (left.length > 0) {
      const layers = images.layers().slice(0, layersMax)
      const countBefore = this.#downloadCount
      const asked = left.slice(0, askedMax).map((member) =>
        this.#ask(member, { header: { image: name, layers, isByLayer: true }, signal }).catch(
          (error: unknown) => {
            if (isLostManager(member, error)) search.silentManagers.add(member.id)
            throw error
          },
        ),
      )
      const offer = await Promise.any(asked).catch(() => undefined)
      signal.throwIfAborted()
      if (offer === undefined) {
        left = left.slice(askedMax)
        continue
      }
      // Cancel the requests to the other nodes that were asked for the image.
      for (const each of asked) {
        each.then((other) => other !== offer && other.stream.reset()).catch(() => undefined)
      }
      const other = this.#downloads.get(offer.role)
      if (other !== undefined || this.#downloadCount !== countBefore) {
        // Ask again after the other download, with the layers that it has brought.
        offer.stream.reset()
        await untilAborted(other ?? Promise.resolve(), signal)
        continue
      }
      const download = this.#take(offer, search).finally(() => this.#downloads.delete(offer.role))
      this.#downloads.set(
        offer.role,
        download.catch(() => undefined),
      )
      if (await download) return true
      // If layers were removed to make room, the sender may have omitted layers that are now missing.
      const remaining = new Set(images.layers())
      const isWorthRepeating = layers.some((layer) => !remaining.has(layer))
      if (!isWorthRepeating) left = left.filter(({ id }) => id !== offer.nodeId)
    }
    const obstacle = search.diskFull ?? this.#explainLoss(search)
    if (obstacle !== undefined) throw obstacle
    return false
  }

  /** Lets a manager pull the image, and copies it from there. */
  async bringPulled(
    image: ImageReference,
    request: Pick<ImageSearch, 'signal' | keyof BringOptions>,
  ): Promise<boolean> {
    const { images, members, isConnected, trafficProfile, clock } = this.#options
    const { signal, pullFor } = request
    // Only deltas make the detour worthwhile, and a manager pulls its own images.
    if (images.unpacked === undefined || trafficProfile?.() !== undefined) return false
    if ((await images.registry(signal)).hasLocalMirror(image)) return false
    const managers = members().filter(({ role }) => role === 'manager')
    // With `isByLayer`, an agent that ignores `pullFor` at most offers the image.
    const header = { image: formatImage(image), isByLayer: true, pullFor }
    const ask = (manager: Member): Promise<ImageOffer> => this.#ask(manager, { header, signal })
    // A connected manager says whether the cluster is metered, so that no other cluster waits for an absent one.
    const gateway = managers.find(({ id }) => isConnected(id))
    const offer = gateway && (await ask(gateway).catch(() => undefined))
    offer?.stream.reset()
    signal.throwIfAborted()
    if (offer?.answer !== answers.pull) return false
    const { copyPulled } = await import('./pulled-copy.ts')
    const bring = (exact: ImageReference, onDownload: OnDownload): Promise<boolean> =>
      this.bring(exact, { ...request, onDownload, isFromManagers: true })
    return await copyPulled(image, { ...request, managers, ask, bring, images, clock })
  }

  /** The error has the detail `isBusy` if a manager has not answered although it is connected. */
  #explainLoss({ silentManagers, lostManagers }: ImageSearch): CodedError | undefined {
    const busy = [...silentManagers].find((id) => this.#options.isConnected(id))
    const [lost] = [...silentManagers, ...lostManagers]
    if (lost === undefined) return undefined
    const detail = { isBusy: busy !== undefined }
    return new CodedError('unavailable', `manager ${busy ?? lost} is unreachable`, { detail })
  }

  async findManifest(
    image: ImageReference,
    { serviceLabels, registryAuth }: Task,
    signal: AbortSignal,
  ): Promise<Uint8Array | undefined> {
    const { images } = this.#options
    const { digest = '' } = image
    const isHere =
      (await images.manifests.read(digest)) !== undefined ||
      (await this.bringManifests(image, { signal }, isOnEachNode(serviceLabels)))
    if (isHere || pullPolicyOf(serviceLabels) === 'never')
      return await images.manifests.read(digest)
    try {
      const access = { credentials: parseRegistryAuth(registryAuth), signal }
      return (await (await images.registry(signal)).manifest(image, digest, access)).bytes
    } catch (error) {
      // The pull that follows reports the registry's error.
      if (error instanceof CodedError && !signal.aborted) return undefined
      throw error
    }
  }

  async bringManifests(
    image: ImageReference,
    { architecture, signal }: Parameters<ManifestSource['bringManifests']>[1],
    isFromManagers = false,
  ): Promise<boolean> {
    const { streams, images, clock } = this.#options
    const { receiveManifests } = await import('./node-manifests.ts')
    const manifestsFor = architecture ?? architectureName()
    // With `isByLayer`, an agent that ignores `manifestsFor` only offers the image.
    const header = { image: formatImage(image), isByLayer: true, manifestsFor }
    const ask = async ({ id }: Member, limit: AbortSignal): Promise<true> => {
      const stream = await streams.open(id, { kind: imageKind, header, signal: limit })
      const offered = await receiveManifests(stream, limit)
      const { type, documents } = await images.manifests.follow(image.digest ?? '', {
        architecture: manifestsFor,
        offered,
      })
      if (architecture === undefined ? documents.length > 0 : type !== 'incomplete') return true
      throw new CodedError('not-found', `node ${id} lacks a manifest`)
    }
    for (
      let left = this.#candidates(image, isFromManagers);
      left.length > 0;
      left = left.slice(askedMax)
    ) {
      const done = new AbortController()
      const isBrought = await withDeadline({ clock, timeoutMs: manifestsMsMax }, (deadline) => {
        const limit = AbortSignal.any([signal, deadline, done.signal])
        const asked = left.slice(0, askedMax).map((member) => ask(member, limit))
        return Promise.any(asked).catch(() => false)
      })
      done.abort()
      signal.throwIfAborted()
      if (isBrought) return true
    }
    return false
  }

  /** Returns the nodes to ask. Managers come first, and nodes that have failed before come last. */
  #candidates(image: ImageReference, isFromManagers = false): readonly Member[] {
    const { ownId, members, clock } = this.#options
    const others = members().filter(({ id }) => id !== ownId)
    const managers = others.filter(({ role }) => role === 'manager')
    const workers =
      image.digest === undefined || isFromManagers
        ? []
        : others.filter(({ role }) => role === 'worker')
    const all = [...managers, ...rotated(workers, clock.steadyMs())].slice(0, askedInAllMax)
    const isUnwilling = ({ id }: Member): number => Number(this.#failedSenders.has(id))
    return all.toSorted((a, b) => isUnwilling(a) - isUnwilling(b))
  }

  /**
   * Asks one node for the image. Rejects if the node lacks the image or does not respond in time.
   */
  #ask(member: Member, question: Question): Promise<ImageOffer> {
    const timeout =
      this.#managerTimeouts.get(member.id) ?? new AdaptiveTimeout(answerMsMax, this.#options.clock)
    if (member.role === 'manager') this.#managerTimeouts.set(member.id, timeout)
    return timeout.run((timeoutMs) => this.#askWithin(member, question, timeoutMs))
  }

  async #askWithin(
    { id: nodeId, role }: Member,
    { header, signal }: Question,
    timeoutMs: number,
  ): Promise<ImageOffer> {
    const { streams, clock } = this.#options
    return await withDeadline({ clock, timeoutMs }, async (deadline) => {
      const either = AbortSignal.any([signal, deadline])
      const stream = await streams.open(nodeId, { kind: imageKind, header, signal: either })
      const giveUp = (): void => stream.reset()
      either.addEventListener('abort', giveUp, { once: true })
      const first = await stream.read()
      either.removeEventListener('abort', giveUp)
      const answer = [answers.layers, answers.data, answers.pull].find((is) => is === first?.[0])
      if (first !== undefined && answer !== undefined) {
        return { nodeId, role, stream, answer, head: first.subarray(1) }
      }
      stream.reset()
      throw new CodedError('not-found', `node ${nodeId} has no such image`)
    })
  }

  /** Downloads an offered image. Returns false if the transfer fails. Throws `disk-full`. */
  async #take(offer: ImageOffer, search: ImageSearch): Promise<boolean> {
    const { name, signal } = search
    const { clock, log } = this.#options
    const { nodeId, role } = offer
    const startMs = clock.steadyMs()
    try {
      if (!(await this.#receive(offer, search))) {
        const header = { image: name, layers: this.#options.images.layers().slice(0, layersMax) }
        const archive = await this.#ask({ id: nodeId, role }, { header, signal })
        await this.#receive({ ...archive, answer: answers.data }, search)
      }
      this.#downloadCount += 1
      this.#failedSenders.delete(nodeId)
      const ms = Math.round(clock.steadyMs() - startMs)
      log('info', 'image.from-node', { image: name, node: nodeId, ms })
      return true
    } catch (error) {
      signal.throwIfAborted()
      // A worker could send endless data, so other nodes are still asked after its attempt.
      if (isDiskFull(error)) search.diskFull = nodeDiskFull(error)
      if (isDiskFull(error) && role === 'manager') throw search.diskFull
      if (isLostManager(offer, error)) search.lostManagers.add(nodeId)
      this.#failedSenders.add(nodeId)
      search.onFailure?.(`the transfer from node ${nodeId} failed: ${reasonOf(error)}`)
      log('warn', 'image.not-from-node', { image: name, node: nodeId, reason: reasonOf(error) })
      return false
    }
  }

  /** Adds the offered image to this node. Returns false if it must be requested as an archive. */
  async #receive(
    offer: ImageOffer,
    { image, signal, onDownload, isFromManagers = false }: ImageSearch,
  ): Promise<boolean> {
    const { images, clock } = this.#options
    const { nodeId, stream, role } = offer
    const isTrusted = role === 'manager'
    const patience = isTrusted ? undefined : { clock, leftMs: waitMsMax }
    const giveUp = (): void => stream.reset()
    signal.addEventListener('abort', giveUp, { once: true })
    try {
      if (offer.answer === answers.layers) {
        const { LayerReceiver } = await import('./layer-receiver.ts')
        const download = { arriving: this.#arriving, image, offer, patience, onDownload, signal }
        const bringManifests = (): Promise<boolean> =>
          this.bringManifests(image, { architecture: architectureName(), signal }, isFromManagers)
        return await new LayerReceiver({
          ...this.#options,
          ...download,
          arrivals: this.#arrivals,
          bringManifests,
          mayUseRelays: !isFromManagers,
        }).receive()
      }
      const onBytes: OnBytes = (count) =>
        onDownload?.({ source: nodeId, sourceType: 'node', ...count })
      await images.take(counted(contentOf(offer, patience), onBytes), { image, isTrusted, signal })
      return true
    } finally {
      signal.removeEventListener('abort', giveUp)
      stream.reset()
    }
  }
}

/** Sends images to other nodes. */
class ImageSender {
  readonly #options: NodeImagesOptions
  readonly #sending: TransferQueue
  /** A delta may wait for its computation, which must not delay whole layers. */
  readonly #sendingDeltas: TransferQueue
  /**
   * Limits each worker to one transfer at a time, regardless of how many of its tasks need images.
   */
  readonly #sendingTo = new Map<NodeId, Semaphore>()
  readonly #arriving: ReadonlyMap<string, PartialLayer>
  #layers: LayerSender | undefined
  #cache: RegistryCache | undefined

  constructor(options: NodeImagesOptions, arriving: ReadonlyMap<string, PartialLayer>) {
    this.#sending = new TransferQueue(options.clock)
    this.#sendingDeltas = new TransferQueue(options.clock)
    this.#arriving = arriving
    this.#options = options
  }

  async check({ nodeId, role }: MemberPeer, header: unknown): Promise<void> {
    const { image } = readHeader(header)
    if (role === 'manager') return
    for (const name of [...(this.#cache?.namesOf(image) ?? []), image])
      if (await this.#options.permits.mayHave(nodeId, name)) return
    const text = `node ${nodeId} has no task that needs image ${image}`
    throw new CodedError('permission-denied', text)
  }

  async answer(peer: MemberPeer, stream: MuxStream): Promise<void> {
    const { ownId, images, log, trafficProfile = () => undefined } = this.#options
    await this.check(peer, stream.header)
    const header = readHeader(stream.header)
    const image = parseImage(header.image)
    if (image === undefined) return stream.end()
    const { signal } = stream
    try {
      if (header.manifestsFor !== undefined) {
        const { sendManifests } = await import('./node-manifests.ts')
        await sendManifests(stream, images.manifests, { image, architecture: header.manifestsFor })
        return stream.end()
      }
      if (header.pullFor !== undefined) {
        const plan = await this.#options.planPull?.(peer.nodeId, image)
        if (plan === undefined) return stream.end()
        await stream.write(Uint8Array.of(answers.pull))
        if ((await stream.read()) === undefined || images.cache === undefined) return stream.end()
        const { RegistryCache } = await import('./registry-cache.ts')
        this.#cache ??= new RegistryCache({ ...this.#options, source: images.cache })
        await this.#cache.answer(stream, image, { ...plan, platform: header.pullFor })
        return stream.end()
      }
      if (header.isByLayer === true || header.layer !== undefined) {
        const { LayerSender } = await import('./layer-sender.ts')
        const enqueue = this.#enqueue.bind(this)
        this.#layers ??= new LayerSender({
          images,
          arriving: this.#arriving,
          enqueue,
          trafficProfile,
          log,
        })
        const request = { peer, stream, header, image }
        if (header.layer === undefined) await this.#layers.describe(request)
        else await this.#layers.sendLayer(request)
        return stream.end()
      }
      const archive = await images.open(image, { without: header.layers, signal })
      if (archive !== undefined) {
        await stream.write(Uint8Array.of(answers.data))
        await this.#enqueue(peer, stream, (sink) => send(archive, sink))
      }
    } catch (error) {
      throw unreadable(error, ownId)
    }
    stream.end()
  }

  #enqueue(peer: MemberPeer, stream: MuxStream, transfer: Transfer): Promise<void> {
    const queue = readHeader(stream.header).held ? this.#sendingDeltas : this.#sending
    const run = (): Promise<void> => queue.run(peer.nodeId, stream, transfer)
    // Managers may download several images concurrently.
    return peer.role === 'manager' ? run() : this.#semaphoreOf(peer.nodeId).run(run, stream.signal)
  }

  #semaphoreOf(nodeId: NodeId): Semaphore {
    const semaphore = this.#sendingTo.get(nodeId) ?? createSemaphore(1)
    this.#sendingTo.set(nodeId, semaphore)
    return semaphore
  }
}

/**
 * Converts a system error to `unavailable`, so that the requester tries another node. Such errors
 * occur if the image is removed during the transfer or the disk fails.
 */
function unreadable(error: unknown, ownId: NodeId): unknown {
  const isSystems = error instanceof Error && 'code' in error && !(error instanceof CodedError)
  if (!isSystems) return error
  const text = `node ${ownId} cannot read its image: ${error.message}`
  return new CodedError('unavailable', text, { cause: error })
}

type OnBytes = (count: { readonly doneBytes: number; readonly totalBytes?: number }) => void

/** Counts the bytes of an archive, whose size is known only at its end. */
async function* counted(
  content: AsyncIterable<Uint8Array>,
  onBytes: OnBytes,
): AsyncGenerator<Uint8Array> {
  let doneBytes = 0
  onBytes({ doneBytes })
  for await (const bytes of content) {
    doneBytes += bytes.length
    onBytes({ doneBytes })
    yield bytes
  }
  onBytes({ doneBytes, totalBytes: doneBytes })
}

/** Rotates a list, so that requesters do not all ask the same node first. */
function rotated<T>(all: readonly T[], turn: number): readonly T[] {
  const at = all.length === 0 ? 0 : Math.floor(turn) % all.length
  return [...all.slice(at), ...all.slice(0, at)]
}
