// Asks a registry whether a service's tag or version pattern has a new image. A check without news
// uses only HEAD requests and the tag list, which do not count towards Docker Hub's pull limit.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { list, record, text } from '../../core/base/loose-json.ts'
import { dayMs, minuteMs } from '../../core/base/time.ts'
import {
  imagePolicyLabel,
  imagePolicyOf,
  isLaterVersion,
  sortByVersion,
} from '../../core/object/image-policy.ts'
import type { Platform } from '../../core/object/node.ts'
import type { Service } from '../../core/object/service.ts'
import { matchesNode, parseConstraints } from '../../core/spec/constraint.ts'
import { likelyDatabaseOf } from '../../core/spec/databases.ts'
import {
  formatImage,
  type ImageReference,
  imageName,
  parseImage,
  splitReference,
} from '../../core/spec/image.ts'
import { imagePolicyObstacle } from '../../core/spec/image-policy.ts'
import { hasLogin, parseRegistryAuth } from '../../core/spec/registry-login.ts'
import { withContainer } from '../../core/spec/same-service.ts'
import { changeAdvice } from '../../core/spec/service-advice.ts'
import { findMajorChange } from '../../core/stack/major-versions.ts'
import type { View } from '../../core/store/view.ts'
import { withDeadline } from '../../net/base/abort.ts'
import type { Clock } from '../base/clock.ts'
import { describeRemoteImage, findConfig } from '../containers/images/image-pull.ts'
import { platformOf, platformOfTask } from '../containers/images/platform.ts'
import {
  RegistryClient,
  type RegistryClientOptions,
} from '../containers/images/registry/registry-client.ts'

interface FoundImage {
  /** The image's name with its tag and digest. */
  readonly image: string
  readonly isOwnLoginRefused?: true
}

interface Lookup {
  readonly view: Pick<View, 'all'>
  readonly service: Service
  readonly running: ImageReference
  readonly auth: string
  readonly signal: AbortSignal
}
interface Config {
  readonly created: string
  readonly env: readonly string[]
}
type Platforms = readonly Partial<Platform>[]

/** Leaves time for the several hundred pages of a long tag list. */
const timeoutMs = 5 * minuteMs
const knownImagesMax = 100
/** A patch for an old release can be months younger than the latest release. */
const olderMsMax = 365 * dayMs
/** Reproducible builds have a fixed date from before Docker existed, such as 1970 or 1980. */
const builtMsMin = Date.UTC(2013, 0)
/** The first look at each tag counts towards the pull limit. */
const candidatesMax = 10

export class ImageFinder {
  readonly #registry: RegistryClient
  readonly #clock: Clock
  /** Facts are kept by image, so that the checks of a skipped image do not use up the pull limit. */
  readonly #platforms = new Map<string, Platforms>()
  readonly #configs = new Map<string, Config>()

  constructor(options: Omit<RegistryClientOptions, 'clock'>, clock: Clock) {
    this.#registry = new RegistryClient({ ...options, clock })
    this.#clock = clock
  }

  /**
   * Returns the image that the service should run, or undefined if there is no new image. Throws if
   * the registry cannot be asked or the new image is unsuitable.
   */
  async find(
    view: Pick<View, 'get' | 'all'>,
    service: Service,
    signal: AbortSignal,
  ): Promise<FoundImage | undefined> {
    const { spec, registryAuth } = service
    const running = parseImage(spec.task.container.image)
    const obstacle = imagePolicyObstacle(spec)
    if (running === undefined || obstacle !== undefined) {
      throw new CodedError('failed-precondition', obstacle ?? 'its image name is invalid')
    }
    const login = view.get('login', running.domain.toLowerCase())
    const reason = new CodedError(
      'timeout',
      `${running.domain} did not respond within five minutes`,
    )
    const findWith = (auth = ''): Promise<FoundImage | undefined> =>
      withDeadline({ clock: this.#clock, timeoutMs, reason }, (deadline) =>
        this.#find({ view, service, running, auth, signal: AbortSignal.any([signal, deadline]) }),
      )
    if (!hasLogin(registryAuth)) return await findWith(login?.auth)
    try {
      return await findWith(registryAuth)
    } catch (error) {
      // Some registries respond to an expired token as if the repository did not exist.
      if (login === undefined || !hasCode(error, 'unauthenticated', 'not-found')) throw error
      const found = await findWith(login.auth)
      return found && { ...found, isOwnLoginRefused: true }
    }
  }

  close(): void {
    this.#registry.close()
  }

  async #find(lookup: Lookup): Promise<FoundImage | undefined> {
    const { service, running, auth, signal } = lookup
    const { spec, imageUpdates } = service
    const access = { credentials: parseRegistryAuth(auth), signal }
    let passedOver: CodedError | undefined
    for (const tag of await this.#candidates(lookup)) {
      const digest =
        (await this.#registry.digestOf(running, tag, access)) ??
        (await this.#registry.manifest(running, tag, access)).digest
      if (digest === running.digest || imageUpdates?.rejected.includes(digest)) break
      // The name keeps the user's spelling, such as "docker.io/library/nginx".
      const name = `${splitReference(spec.task.container.image).repository}:${tag}`
      const image = parseImage(`${name}@${digest}`)
      if (image === undefined) {
        throw new CodedError(
          'damaged-data',
          `${running.domain} reported an invalid digest for ${name}`,
        )
      }
      const byHand = changeAdvice(spec, { flags: `--image ${name}`, edit: `set the image ${name}` })
      // A publisher who moves the running tag to an older image does so on purpose.
      if (tag !== running.tag && (await this.#isTooOld(image, lookup))) {
        passedOver ??= new CodedError(
          'failed-precondition',
          `${name} was built more than a year before the running image; exclude its tag with a narrower pattern in ${imagePolicyLabel}, or, if it is a newer version, ${byHand}`,
        )
        continue
      }
      const change = await this.#majorChange(image, lookup)
      if (change !== undefined) {
        const text = `${name} ${change}; to upgrade, back up or dump the database, and deploy a tag that names the new version`
        passedOver ??= new CodedError('failed-precondition', text, { detail: { isHeld: true } })
        continue
      }
      const missing = await this.#missingPlatforms(image, lookup)
      if (missing.length === 0) return { image: `${name}@${digest}` }
      throw new CodedError(
        'failed-precondition',
        `the new image ${name} lacks a platform of the running image (${missing.join(', ')}); if the service does not need the nodes with that platform, ${byHand}`,
      )
    }
    if (passedOver !== undefined) throw passedOver
    return undefined
  }

  /** Returns the tags to consider, from the highest version down to the running tag. */
  async #candidates({ service, running, auth, signal }: Lookup): Promise<readonly string[]> {
    const { tag: current = '' } = running
    const policy = imagePolicyOf(service.spec.labels) ?? 'tag'
    if (policy === 'tag') return [current]
    const later = await this.#registry.tags(running, {
      credentials: parseRegistryAuth(auth),
      signal,
      isWanted: (tag) => isLaterVersion(policy, current, tag),
    })
    return [...sortByVersion(policy, later).slice(0, candidatesMax), current]
  }

  /** Returns false if the date of either image is unknown. */
  async #isTooOld(next: ImageReference, lookup: Lookup): Promise<boolean> {
    const builtMs = Date.parse((await this.#configOf(next, lookup)).created)
    if (!(builtMs >= builtMsMin)) return false
    const running = await unlessDeleted(this.#configOf(lookup.running, lookup), undefined)
    return Date.parse(running?.created ?? '') - builtMs > olderMsMax
  }

  /** Returns a clause about the image if it would give a database's files to another major version. */
  async #majorChange(image: ImageReference, lookup: Lookup): Promise<string | undefined> {
    const { spec } = lookup.service
    const old = likelyDatabaseOf(spec)
    const next = likelyDatabaseOf(
      withContainer(spec, { image: `${imageName(image)}:${image.tag}` }),
    )
    if (old === undefined || next === undefined || old.sources.length === 0) return undefined
    const running = await unlessDeleted(this.#configOf(lookup.running, lookup), undefined)
    const env = { old: running?.env ?? [], next: (await this.#configOf(image, lookup)).env }
    const change = findMajorChange({ old, next }, env)
    if (change === undefined) return undefined
    return change.old && change.next
      ? `is ${old.title} ${change.next}, but the data belongs to version ${change.old}`
      : `may be another major version of ${old.title} than that of the data`
  }

  #configOf(image: ImageReference, { auth, signal }: Lookup): Promise<Config> {
    return remember(this.#configs, image, async () => {
      const { created, config } = await findConfig(this.#registry, { image, auth, signal })
      return { created: text(created), env: list(record(config)['Env']).map(text) }
    })
  }

  /** Returns the platforms of the service's possible nodes that only the running image supports. */
  async #missingPlatforms(next: ImageReference, lookup: Lookup): Promise<readonly string[]> {
    const { view, service, running, auth, signal } = lookup
    const platformsOf = (image: ImageReference): Promise<Platforms> =>
      remember(this.#platforms, image, async () => {
        return (await describeRemoteImage(this.#registry, { image, auth, signal })).platforms
      })
    const offered = await platformsOf(next)
    // Most clients have recorded the platforms of the running image in the spec.
    const { platforms = [], constraints = [] } = service.spec.task.placement ?? {}
    const had = platforms.length > 0 ? platforms : await unlessDeleted(platformsOf(running), [])
    const rules = parseConstraints(constraints)
    const present = view
      .all('node')
      .filter((node) => matchesNode(rules, node))
      .map(({ description }) => platformOf({ platform: description?.platform }))
      .map((own) => platformOfTask({ spec: service.spec.task }, own.architecture) ?? own)
    const missing = had
      .map((platform) => platformOf({ platform }))
      .filter((needed) => present.some((each) => isCovered(needed, each)))
      .filter((needed) => !offered.some((each) => isCovered(needed, each)))
    return [...new Set(missing.map(({ os, architecture }) => `${os}/${architecture || 'arm'}`))]
  }
}

async function remember<T>(
  known: Map<string, T>,
  image: ImageReference,
  fetch: () => Promise<T>,
): Promise<T> {
  const key = formatImage(image)
  const value = known.get(key) ?? (await fetch())
  if (known.size >= knownImagesMax) known.clear()
  known.set(key, value)
  return value
}

/** Returns the fallback if the registry no longer has the image. */
function unlessDeleted<T>(fact: Promise<T>, fallback: T): Promise<T> {
  return fact.catch((error: unknown) => {
    if (hasCode(error, 'not-found')) return fallback
    throw error
  })
}

/** Clients record the architecture "arm" as an empty field, which matches every architecture. */
function isCovered(needed: Partial<Platform>, offered: Partial<Platform>): boolean {
  return (['os', 'architecture'] as const).every(
    (key) => !needed[key] || needed[key] === offered[key],
  )
}
