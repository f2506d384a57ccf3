// Images for tasks, by Swarm's rules: an image named by its digest that is here is not pulled; any other is
// asked of its registry first, so that a tag moves on; when that fails, what is here will do.
//
// What no registry knows comes from the cluster: any node that has it gives it away, and the id that the
// image had where the service was made says which one is meant (withoutRegistry). A service can ask for that
// without a word to a registry (core/object/pull-policy.ts).

import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { pullPolicyOf } from '../../core/object/pull-policy.ts'
import type { Task } from '../../core/object/task.ts'
import { type ImageReference, parseImage } from '../../core/spec/image.ts'
import { explainPull } from '../../core/spec/pull-faults.ts'
import { parseRegistryAuth, type RegistryLogin } from '../../core/spec/registry-login.ts'
import { untilAborted } from '../../net/base/abort.ts'
import type { Clock } from '../base/clock.ts'
import type { Neighbors } from './neighbor-images.ts'
import type { FoundImage, PullResult, PullSource } from './pull-source.ts'
import { RegistryPulls } from './registry-pulls.ts'
import { imageOf } from './task-container.ts'

export interface ImagePulls {
  /**
   * Resolves when the image is here as far as it can be. Throws the signal's reason, and
   * `unavailable` when the engine went away.
   */
  readonly ensure: (task: Task, signal: AbortSignal) => Promise<Ensured>
}

/** `name`: what to call the image here, where that is not the name that the task has for it. */
export interface Ensured extends PullResult {
  readonly name?: string
}

export function createImagePulls(options: {
  readonly source: PullSource
  /** Other nodes, which may have what this one lacks. */
  readonly neighbors?: Neighbors
  readonly clock: Clock
  readonly log: Log
}): ImagePulls {
  const { source, neighbors } = options
  const registries = new RegistryPulls(options)
  /** Images that other nodes are being asked for. */
  const searches = new Map<string, Promise<boolean>>()

  /** The image, from another node if it is not here; one search for all who want the same. */
  const findOrFetch = async (
    image: ImageReference,
    signal: AbortSignal,
  ): Promise<FoundImage | undefined> => {
    const key = JSON.stringify(image)
    for (let other = searches.get(key); other !== undefined; other = searches.get(key)) {
      // One that was given up says nothing to the others.
      const isOver = await untilAborted(
        other.then(() => true).catch(() => false),
        signal,
      )
      if (isOver) return await source.find(image, signal)
    }
    // Known to the others before anything is waited for.
    const search = (async (): Promise<boolean> => {
      const isHere = (await source.find(image, signal)) !== undefined
      return isHere || (await neighbors?.bring(image, signal)) === true
    })()
    searches.set(key, search)
    try {
      return (await search) ? await source.find(image, signal) : undefined
    } finally {
      searches.delete(key)
    }
  }

  return {
    ensure: async (task, signal) => {
      const image = parseImage(task.spec.container.image)
      if (image === undefined) return {}
      const found = await source.find(image, signal)
      if (image.digest !== undefined) {
        const present = found ?? (await findOrFetch(image, signal))
        if (present !== undefined) return { name: present.name }
      }
      const policy = pullPolicyOf(task.serviceLabels)
      const isAsking = policy === 'always' || (policy === 'missing' && found === undefined)
      const wanted = { image, auth: task.registryAuth }
      const result = isAsking
        ? await registries.pull(wanted, { isHere: found !== undefined, signal })
        : notAsked(task, found)
      if (image.digest !== undefined || (isAsking && result.failure === undefined)) return result
      const fetch = (other: ImageReference) => findOrFetch(other, signal)
      const meant = await withoutRegistry(image, { id: task.imageId, found, fetch })
      return meant === undefined ? result : { name: meant.name }
    },
  }
}

/** What is here will do; what is on no node either has failed. */
function notAsked({ spec }: Task, found: FoundImage | undefined): PullResult {
  if (found !== undefined) return {}
  const why = 'no node has it, and the service asks no registry (pull policy "never")'
  return { failure: `No such image: ${spec.container.image}: ${why}; load it on one` }
}

/**
 * The error of a task whose image nobody has given: why not comes first, for lists show the beginning. `failure`: that
 * of the pull, which its detail keeps.
 */
export function missingImage(task: Task, failure: string | undefined): CodedError {
  const image = imageOf(task.spec.container)
  if (failure === undefined) {
    return new CodedError('not-found', `No such image: ${image}`, { detail: { image } })
  }
  const owner = task.hasClusterLogin === true ? 'cluster' : 'service'
  const text = explainPull(image, { failure, login: sentLogin(task.registryAuth), owner })
  return new CodedError('not-found', text, { detail: { image, pullFailure: failure } })
}

/** What cannot be read was no login for the registry either. */
function sentLogin(header: string | undefined): RegistryLogin | undefined {
  try {
    return parseRegistryAuth(header)
  } catch {
    return undefined
  }
}

/**
 * No registry says what the name stands for: then it stands for what it did where and when the
 * service was made. Undefined: for what it does here, if anything.
 */
async function withoutRegistry(
  image: ImageReference,
  known: {
    /** The image that the service was made with. */
    readonly id: string | undefined
    readonly found: FoundImage | undefined
    readonly fetch: (image: ImageReference) => Promise<FoundImage | undefined>
  },
): Promise<FoundImage | undefined> {
  const { id, found, fetch } = known
  if (id !== undefined && found?.id === id) return undefined
  const meant = id === undefined ? undefined : await fetch({ ...image, digest: id })
  if (meant !== undefined || found !== undefined) return meant
  return await fetch(image)
}
