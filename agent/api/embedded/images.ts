// Implements Docker's image routes for the built-in runtime.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { record, text, texts } from '../../../core/base/loose-json.ts'
import { parseDuration, parseTime } from '../../../core/base/time.ts'
import { formatImage, imageFault, parseImage, splitReference } from '../../../core/spec/image.ts'
import {
  checkFilters,
  matchesLabels,
  parseFilters,
  type QueryFilters,
  readSwitch,
} from '../../../core/store/query.ts'
import { noteFileChunk } from '../../../net/native/gc-pressure.ts'
import { isOlder } from '../../base/api-version.ts'
import { drained } from '../../base/drained.ts'
import { clientPattern } from '../../base/pattern.ts'
import { type Removed, repositoryOf } from '../../containers/images/image-removal.ts'
import type { StoredImage } from '../../containers/images/image-store.ts'
import type { PullProgress } from '../../containers/images/incoming-image.ts'
import { parsePlatform } from '../../containers/images/platform.ts'
import { requirePlatforms } from '../http/platforms.ts'
import { isOn, param, readJson, sendJson } from '../http/request-context.ts'
import { countContainers, measureLayers } from './disk-use.ts'
import { applyChanges } from './image-changes.ts'
import {
  createdSeconds,
  formatHistory,
  formatImageInspect,
  formatImageRow,
  namesOf,
} from './image-json.ts'
import { type EngineRequestContext, streamJson } from './request-context.ts'

/**
 * POST /auth checks credentials against a registry. Storing the credentials is up to the client.
 */
export async function logIn(call: EngineRequestContext): Promise<void> {
  const body = await readJson(call)
  const server = text(record(body)['serveraddress'])
  const auth = Buffer.from(JSON.stringify(body)).toString('base64')
  const token = await call.parts.images.logIn(server, { auth, signal: call.signal })
  sendJson(call, 200, { Status: 'Login Succeeded', IdentityToken: token })
}

/**
 * GET /distribution/{name}/json resolves an image name to a digest. Clients use the digest to pin a
 * service's image.
 */
export async function lookUpImage(call: EngineRequestContext): Promise<void> {
  const image = await call.parts.images.look(param(call), { signal: call.signal, ...authOf(call) })
  sendJson(call, 200, {
    Descriptor: { mediaType: image.mediaType, digest: image.digest, size: image.sizeBytes },
    Platforms: image.platforms.map(({ architecture, os, variant }) => ({
      architecture,
      os,
      ...(variant === '' ? {} : { variant }),
    })),
  })
}

function authOf({ request }: EngineRequestContext): { readonly auth?: string } {
  const auth = request.headers['x-registry-auth']
  return typeof auth === 'string' ? { auth } : {}
}

/** POST /build/prune does nothing, because the built-in runtime has no build cache. */
export async function pruneBuilds(call: EngineRequestContext): Promise<void> {
  sendJson(call, 200, { CachesDeleted: null, SpaceReclaimed: 0 })
}

/** GET /images/json */
export async function listImages(call: EngineRequestContext): Promise<void> {
  const filters = readFilters(call, ['before', 'dangling', 'label', 'reference', 'since'])
  const { images } = call.parts
  const createdOf = (name: string): number => createdSeconds(present(call, name))
  const before = [...(filters.get('before') ?? [])].map(createdOf)
  const since = [...(filters.get('since') ?? [])].map(createdOf)
  const patterns = [...(filters.get('reference') ?? [])]
  const isDangling = readSwitch(filters, 'dangling')
  const rows = images
    .list()
    .filter((image) => matchesLabels(filters, 'label', labelsOf(image)))
    .filter((image) => isDangling === undefined || isDangling === (namesOf(image)[0].length === 0))
    .filter((image) => before.every((time) => createdSeconds(image) < time))
    .filter((image) => since.every((time) => createdSeconds(image) > time))
    .map((image) => onlyMatching(image, patterns))
    .filter((image) => patterns.length === 0 || image.references.length > 0)
  rows.sort((left, right) => createdSeconds(right) - createdSeconds(left))
  const layers = isOn(call, 'shared-size') ? measureLayers(call.parts) : undefined
  const formatted = rows.map((image) => ({
    ...formatImageRow(image, call.version),
    ...(layers && { SharedSize: layers.sharedBytesOf(image) }),
    ...(isOlder(call.version, '1.51') ? {} : { Containers: countContainers(call.parts, image) }),
  }))
  sendJson(call, 200, formatted)
}

/** GET /images/{name}/json */
export async function inspectImage(call: EngineRequestContext): Promise<void> {
  sendJson(call, 200, formatImageInspect(presentFor(call, param(call))))
}

/** GET /images/{name}/history */
export async function imageHistory(call: EngineRequestContext): Promise<void> {
  const image = presentFor(call, param(call))
  sendJson(call, 200, formatHistory(image, call.parts.images.layerBytes(image.id)))
}

/** POST /images/create pulls an image, or imports an image from the request body. */
export async function createImage(call: EngineRequestContext): Promise<void> {
  const source = call.query.get('fromSrc')
  if (source === null) await pullImage(call)
  else if (source === '-') await importImage(call)
  else {
    throw new CodedError(
      'not-supported',
      `the built-in runtime cannot import from ${source}: download the archive and import the file`,
    )
  }
}

async function pullImage(call: EngineRequestContext): Promise<void> {
  const { images } = call.parts
  const name = nameFrom(call, 'fromImage')
  const reference = parseImage(name)
  if (reference === undefined) throw new CodedError('bad-request', imageFault(name))
  const platform = call.query.get('platform') ?? undefined
  const wanted = platform === undefined ? {} : { platform: parsePlatform(platform) }
  const before = images.find(name)?.id
  await streamJson(call, async (write) => {
    const begun = {
      status: `Pulling from ${reference.path}`,
      id: reference.tag ?? reference.digest,
    }
    let isBegun = false
    const begin = (): void => {
      if (!isBegun) write(begun)
      isBegun = true
    }
    const image = await images.pull(name, {
      signal: call.signal,
      isKept: true,
      ...authOf(call),
      ...wanted,
      onProgress: (event) => {
        begin()
        write(formatProgress(event))
      },
    })
    begin()
    const pulled = formatImage(reference)
    call.parts.events.addImage('pull', { ...image, id: pulled }, repositoryOf(pulled))
    const digest = /@(.*)/.exec(namesOf(image)[1].at(-1) ?? '')?.[1]
    if (digest !== undefined) write({ status: `Digest: ${digest}` })
    const isNew = image.id !== before
    write({
      status: `Status: ${isNew ? 'Downloaded newer image' : 'Image is up to date'} for ${formatImage(reference)}`,
    })
  })
}

async function importImage(call: EngineRequestContext): Promise<void> {
  const config = applyChanges(call.query.getAll('changes'))
  const reference = call.query.get('repo') ? nameFrom(call, 'repo') : undefined
  const message = call.query.get('message') ?? ''
  await streamJson(call, async (write) => {
    const image = await call.parts.images.import(call.request, {
      signal: call.signal,
      config,
      ...defined({ reference }),
      ...(message === '' ? {} : { message }),
    })
    if (reference !== undefined) call.parts.events.addImage('tag', image, image.references[0])
    call.parts.events.addImage('import', image)
    write({ status: image.id })
  })
}

/**
 * POST /images/load. With keep=0, the image is treated like an image that was pulled for a task.
 * Such images are eventually garbage-collected.
 */
export async function loadImages(call: EngineRequestContext): Promise<void> {
  if (call.query.has('platform')) {
    const message =
      'load --platform is not supported by the built-in runtime: omit --platform, or select the platform with save --platform'
    throw new CodedError('not-supported', message)
  }
  const isQuiet = isOn(call, 'quiet')
  await streamJson(call, async (write) => {
    const loaded = await call.parts.images.load(call.request, {
      signal: call.signal,
      isKept: call.query.get('keep') !== '0',
      onProgress: (event) => {
        if (!isQuiet && event.status === 'Extracting') {
          write({ ...formatProgress(event), status: 'Loading layer' })
        }
      },
    })
    for (const { image, references } of loaded) {
      call.parts.events.addImage('load', image)
      const names = references.map((name) => `Loaded image: ${name}\n`)
      const lines = names.length === 0 ? [`Loaded image ID: ${image.id}\n`] : names
      for (const stream of lines) write({ stream })
    }
  })
}

/** GET /images/get and /images/{name}/get */
export async function saveImages(call: EngineRequestContext): Promise<void> {
  const names = call.params.length > 0 ? call.params : call.query.getAll('names')
  if (names.length === 0) throw new CodedError('bad-request', 'no image names were specified')
  const archive = call.parts.images.save(names)
  const images = names.map((name) => presentFor(call, name))
  const saved = new Map(images.map((image) => [image.id, image]))
  const { response } = call
  response.writeHead(200, { 'Content-Type': 'application/x-tar' })
  for await (const bytes of archive) {
    if (response.destroyed) return
    noteFileChunk(bytes.length)
    if (!response.write(bytes)) await drained(response)
  }
  for (const image of saved.values()) call.parts.events.addImage('save', image)
  response.end()
}

/** POST /images/{name}/tag */
export async function tagImage(call: EngineRequestContext): Promise<void> {
  const [image, name] = [present(call, param(call)), nameFrom(call, 'repo')]
  await call.parts.images.tag(image.id, name)
  const reference = parseImage(name)
  call.parts.events.addImage('tag', image, reference && formatImage(reference))
  call.response.writeHead(201, { 'Content-Length': 0 }).end()
}

/** DELETE /images/{name} */
export async function removeImage(call: EngineRequestContext): Promise<void> {
  if (call.query.has('platforms')) presentFor(call, param(call), 'platforms')
  const before = call.parts.images.list()
  const removed = await call.parts.images.remove(param(call), { isForced: isOn(call, 'force') })
  addRemovalEvents(call, before, removed)
  sendJson(call, 200, removed.map(formatRemoved))
}

/**
 * POST /images/prune removes untagged images. With dangling=false, it removes all images that no
 * container uses.
 */
export async function pruneImages(call: EngineRequestContext): Promise<void> {
  const filters = readFilters(call, ['dangling', 'label', 'label!', 'until'])
  const isAll = readSwitch(filters, 'dangling') === false
  const untils = [...(filters.get('until') ?? [])].map((value) => timeOf(value, call))
  const before = call.parts.images.list()
  const { removed, freedBytes } = await call.parts.images.prune((image) => {
    const isOld = untils.every((ms) => createdSeconds(image) * 1000 < ms)
    const labels = labelsOf(image)
    const isMeant =
      matchesLabels(filters, 'label', labels) &&
      (filters.get('label!') === undefined || !matchesLabels(filters, 'label!', labels))
    return isOld && isMeant && (isAll || namesOf(image)[0].length === 0)
  })
  addRemovalEvents(call, before, removed)
  call.parts.events.addPrune('image', freedBytes)
  sendJson(call, 200, {
    ImagesDeleted: removed.length === 0 ? null : removed.map(formatRemoved),
    SpaceReclaimed: freedBytes,
  })
}

function addRemovalEvents(
  { parts }: EngineRequestContext,
  before: readonly StoredImage[],
  removed: readonly Removed[],
): void {
  for (const each of removed) {
    const image = before.find(({ id, references }) =>
      'untagged' in each ? references.includes(each.untagged) : id === each.deleted,
    )
    // The list of removed items also contains layers, which cause no event.
    if (image !== undefined) parts.events.addImage('untagged' in each ? 'untag' : 'delete', image)
  }
}

function present(call: EngineRequestContext, name: string): StoredImage {
  const image = call.parts.images.find(name)
  if (image === undefined) throw new CodedError('not-found', `No such image: ${name}`)
  return image
}

/** Returns an image if it has the platform that the query selects. Each image has only one. */
function presentFor(call: EngineRequestContext, name: string, key = 'platform'): StoredImage {
  const image = present(call, name)
  requirePlatforms(name, image.document.json, call.query.getAll(key))
  return image
}

/**
 * Builds an image reference from a query such as "fromImage=nginx&tag=1.27" or "repo=nginx:1.27".
 * The tag may be a digest.
 */
function nameFrom({ query }: EngineRequestContext, key: 'fromImage' | 'repo'): string {
  const [name, tag] = [query.get(key) ?? '', query.get('tag') ?? '']
  if (tag === '') return name
  return `${name}${tag.startsWith('sha256:') ? '@' : ':'}${tag}`
}

function readFilters(call: EngineRequestContext, known: readonly string[]): QueryFilters {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  checkFilters(filters, known)
  return filters
}

function labelsOf(image: StoredImage): Readonly<Record<string, string>> {
  return texts(image.config.labels)
}

/**
 * Returns a copy of the image that keeps only the references (tags and digests) that match one of
 * the patterns.
 */
function onlyMatching(image: StoredImage, patterns: readonly string[]): StoredImage {
  if (patterns.length === 0) return image
  const expressions = patterns.map(expressionOf)
  const matches = (name: string): boolean => {
    const bare = splitReference(name).repository
    return expressions.some((each) => each.test(name) || each.test(bare))
  }
  return { ...image, references: image.references.filter(matches) }
}

/** Compiles a glob pattern. As in Go's path.Match, `*` and `?` do not match a slash. */
function expressionOf(pattern: string): RegExp {
  const escaped = pattern.replaceAll(/[.+^${}()|\\]/g, '\\$&')
  const source = escaped.replaceAll('*', '[^/]*').replaceAll('?', '[^/]')
  const expression = clientPattern(`^${source}$`)
  if (expression !== undefined) return expression
  throw new CodedError('bad-request', `invalid filter 'reference=${pattern}': not a valid pattern`)
}

/** Parses a duration ("24h" means 24 hours ago), an RFC 3339 time, or a Unix time in seconds. */
function timeOf(value: string, { parts }: EngineRequestContext): number {
  if (/^\d+(\.\d+)?$/.test(value)) return Number(value) * 1000
  return parseTime(value) ?? parts.clock.nowMs() - parseDuration(value) / 1_000_000
}

function formatProgress({ layer, status, currentBytes, totalBytes }: PullProgress): object {
  const hasBytes = currentBytes !== undefined && totalBytes !== undefined
  const progressDetail = hasBytes ? { current: currentBytes, total: totalBytes } : {}
  return { status, progressDetail, ...defined({ id: layer }) }
}

function formatRemoved(removed: Removed): object {
  return 'untagged' in removed ? { Untagged: removed.untagged } : { Deleted: removed.deleted }
}
