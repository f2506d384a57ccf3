// Chooses the image of each service of a stack, with the digest that its tag has in the registry.

import { defined } from '../../../../core/base/defined.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { isContentImageName } from '../../../../core/compose/service/build.ts'
import type { ServiceContext } from '../../../../core/compose/stack.ts'
import { imageLabel } from '../../../../core/object/stack.ts'
import { imageName, parseImage } from '../../../../core/spec/image.ts'
import type { ServiceSpecJson } from '../../api-json.ts'
import { type CommandContext, exitError } from '../../command.ts'
import type { FlagValues } from '../../flags/flags.ts'
import { withDefaultTag } from '../../images/image-names.ts'
import { writeLine } from '../../messages.ts'
import { resolveImage } from '../../services/image-digest.ts'
import { followedImage } from './followed-image.ts'

export type PinnedImage = Pick<ServiceContext, 'image' | 'platforms'>

interface ImageQuestion {
  readonly stack: string
  readonly file: ComposeFile
  /** The images that need no lookup, because they were built or came from an archive. */
  readonly supplied: ReadonlyMap<string, PinnedImage>
  /** Returns the deployed spec of the service with this key. */
  readonly specOf: (key: string) => ServiceSpecJson | undefined
  readonly logins: ReadonlyMap<string, string>
  readonly isPreview: boolean
}

/** The number of images that are looked up at the same time. */
const lookupsMax = 8

export function checkResolveMode(flags: FlagValues): void {
  const mode = flags.text('resolve-image')
  if (!['always', 'changed', 'never'].includes(mode))
    throw exitError(`Invalid option ${mode} for flag --resolve-image`, 1)
}

/** Returns the image for each service's key. Each image is looked up once. */
export async function pinImages(
  { api, flags, io }: CommandContext,
  { stack, file, supplied, specOf, logins, isPreview }: ImageQuestion,
): Promise<{
  readonly pinned: ReadonlyMap<string, PinnedImage>
  readonly warnings: readonly string[]
}> {
  const others = Object.entries(file.services).filter(([key]) => !supplied.has(key))
  const services = others.map(([key, service]) => {
    const { image = '', pull_policy: policy = '' } = service
    const old = specOf(key)
    const isFollowed = followedImage(service, old) !== undefined
    const isSupplied = runsSuppliedImage(stack, old, image)
    const running = isFollowed || isSupplied || runsImage(old, image) ? imageOf(old) : undefined
    // A digest would override a pull policy that prefers the node's own image.
    const isLocal = ['missing', 'if_not_present', 'never'].includes(policy)
    // A preview does not report the digest that a deployment has left out on purpose.
    const isUnpinned =
      isPreview &&
      !isSupplied &&
      !flags.isSet('resolve-image') &&
      running?.image.includes('@') === false
    const mode = isLocal || isFollowed || isUnpinned ? 'never' : flags.text('resolve-image')
    const isLookedUp = mode === 'always' || (mode === 'changed' && running === undefined)
    return { key, image, old, running, isLookedUp }
  })
  const waiting = [...new Set(services.filter((each) => each.isLookedUp).map(({ image }) => image))]
  const answers = new Map<string, Awaited<ReturnType<typeof resolveImage>>>()
  const lookUp = async (): Promise<void> => {
    for (let image = waiting.shift(); image !== undefined; image = waiting.shift()) {
      const spec = { TaskTemplate: { ContainerSpec: { Image: image } } }
      answers.set(
        image,
        await resolveImage(api, spec, { isResolving: true, auth: logins.get(image) ?? '' }),
      )
    }
  }
  await Promise.all(Array.from({ length: lookupsMax }, lookUp))
  const [printed, warnings] = [new Set<string>(), new Set<string>()]
  const pinned = services.map(({ key, image, old, running, isLookedUp }): [string, PinnedImage] => {
    const answer = isLookedUp ? answers.get(image) : undefined
    if (answer === undefined) return [key, running ?? { image: withDefaultTag(image) }]
    const [warning] = answer.warnings
    if (answer.cause === undefined) return [key, imageOf(answer.spec)]
    // A registry that is down must not take the digest from a service, which would restart it.
    const cause = answer.cause.split('\n')[0]
    if (running?.image.includes('@'))
      printed.add(`${cause}\nThe services with the image ${image} keep their digest.`)
    else if (running !== undefined && isContentImageName(stack, running.image))
      printed.add(`${cause}\nThe services with the image ${image} keep the cluster's copy.`)
    else if (warning !== undefined) {
      warnings.add(
        `The image ${image} has no digest, so nodes may run different versions of it: ${cause}`,
      )
      // As in Docker, a new service does not get this warning.
      if (old !== undefined && !isPreview) printed.add(warning)
    }
    return [key, running ?? imageOf(answer.spec)]
  })
  for (const text of printed) writeLine(io.stderr, text)
  return { pinned: new Map([...supplied, ...pinned]), warnings: [...warnings] }
}

/** Reports whether the service runs the file's image, and not one that a user has set by hand. */
function runsImage(spec: ServiceSpecJson | undefined, line: string): boolean {
  if (spec?.Labels?.[imageLabel] !== line) return false
  const [written, running] = [parseImage(withDefaultTag(line)), parseImage(imageOf(spec).image)]
  if (written === undefined || running === undefined || imageName(written) !== imageName(running))
    return false
  return written.digest === undefined
    ? written.tag === running.tag
    : written.digest === running.digest
}

/** Reports whether the service runs a build, or an image from an archive, in place of this image. */
export function runsSuppliedImage(
  stack: string,
  spec: ServiceSpecJson | undefined,
  line: string,
): boolean {
  return spec?.Labels?.[imageLabel] === line && isContentImageName(stack, imageOf(spec).image)
}

export function imageOf(spec: ServiceSpecJson | undefined): PinnedImage {
  const { ContainerSpec: container, Placement: placement } = spec?.TaskTemplate ?? {}
  return { image: container?.Image ?? '', ...defined({ platforms: placement?.Platforms }) }
}
