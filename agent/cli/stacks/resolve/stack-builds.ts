// Decides where the image of a service with `build` comes from. Without --build, the first of these
// sources counts:
//
//   the last `stack build`      it has left its image on the manager as localhost/STACK-SERVICE:next
//   the running build           unless the file names another image now
//   the image in the file       if it is deployed, on the manager, or in a registry
//   a new build

import type { CodedError } from '../../../../core/base/error.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import {
  buildOwners,
  builtImageName,
  contentImageName,
  isBuildHandled,
} from '../../../../core/compose/service/build.ts'
import { isSelected, wholeFile } from '../../../../core/compose/whole-file.ts'
import { imageIdLabel, imageLabel } from '../../../../core/object/stack.ts'
import type { ApiClient } from '../../api.ts'
import type { ServiceSpecJson } from '../../api-json.ts'
import type { CommandContext } from '../../command.ts'
import type { FlagValues } from '../../flags/flags.ts'
import type { InspectedJson } from '../../images/push.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import { resolveImage } from '../../services/image-digest.ts'
import { checkBuildOrigin } from '../project-names.ts'
import type { LoadedFiles } from './compose-files.ts'
import {
  isForPlatform,
  nodePlatforms,
  type PlatformOf,
  restrictedImage,
} from './image-platforms.ts'
import {
  checkMayPush,
  findImage,
  isFollowed,
  pendingImageName,
  pushObstacle,
} from './manager-images.ts'
import { imageOf, type PinnedImage, runsSuppliedImage } from './stack-images.ts'

interface Question {
  readonly specOf: (key: string) => ServiceSpecJson | undefined
  readonly logins: ReadonlyMap<string, string>
  readonly isPreview: boolean
  /** If false, new builds wait for the next deployment, like those of `stack build`. */
  readonly isDeploying: boolean
}

export interface SuppliedImages {
  /** The images that replace those in the file, by the key of their service. */
  readonly supplied: ReadonlyMap<string, PinnedImage>
  readonly pendingImages: readonly string[]
  /** The services of the file, with `imageIdLabel` where it is needed. */
  readonly services: ComposeFile['services']
}

type Source =
  | { readonly type: 'built'; readonly image: PinnedImage; readonly isNew?: true }
  | { readonly type: 'file'; readonly pushedId?: string | undefined }
  | { readonly type: 'missing' }

/** Builds or loads what the flags and the files ask for. All images are on the manager afterwards. */
export async function supplyImages(
  context: CommandContext,
  selection: LoadedFiles,
  question: Question,
): Promise<SuppliedImages> {
  const { api, flags, io } = context
  const { stack, file } = selection
  // A selected service may run, or build on, the image of a service that is not selected.
  const loaded = { ...selection, file: wholeFile(file) }
  const platformOf = nodePlatforms(api, loaded, question.specOf)
  const owners = buildOwners(file, stack)
  /** A build waits on the manager until its own service is deployed. */
  const isPending = (key: string): boolean => !question.isDeploying || !isSelected(file, key)
  const keys = [...new Set(owners.values())]
  const handled = keys.filter((key) => isBuildHandled(loaded, key, flags.isOn('build')))
  const pending = new Map<string, InspectedJson>()
  for (const key of handled) {
    const found = await findImage(api, pendingImageName(stack, key))
    if (found !== undefined) pending.set(key, found)
  }
  const pendingImages = [...pending.keys()]
    .filter((key) => isSelected(file, key))
    .map((key) => pendingImageName(stack, key))
  if (flags.isSet('images')) {
    await checkMayPush(context, 'nothing was deployed from the archive')
    const { pushArchive } = await import('../stack-archive.ts')
    const supplied = await pushArchive(context, selection, platformOf)
    return { supplied, pendingImages, services: file.services }
  }
  const services = { ...file.services }
  const images = new Map<string, PinnedImage>()
  const [missing, reused]: [string[], string[]] = [[], []]
  for (const key of handled) {
    const source = await findSource(context, loaded, { ...question, key, platformOf, pending })
    if (source.type === 'missing') missing.push(key)
    else if (source.type === 'file' || source.isNew !== true) reused.push(key)
    if (source.type === 'built') images.set(key, source.image)
    if (source.type === 'file' && source.pushedId !== undefined && isSelected(file, key)) {
      const labels = { ...services[key]?.labels, [imageIdLabel]: source.pushedId }
      services[key] = { ...services[key], labels }
    }
  }
  if (!question.isPreview) {
    for (const key of keys.filter((each) => !handled.includes(each))) {
      if ((await findFileImage(context, loaded, { ...question, key })).type !== 'missing') continue
      const text = `The image ${loaded.file.services[key]?.image} of ${key} was not found. Under Swarm's rules, only --build builds it.`
      writeWarning(io, text)
    }
    if (reused.length > 0) {
      const text = `Reusing the existing images of ${reused.join(', ')}. To build them again, deploy with --build.`
      writeLine(io.stderr, text)
    }
  }
  const built = await buildMissing(context, loaded, {
    ...question,
    keys: missing,
    platformOf,
    isPending,
  })
  const supplied = [...owners].flatMap(([key, owner]) => {
    const image = built.get(owner) ?? images.get(owner)
    return image === undefined ? [] : [[key, image] as const]
  })
  return { supplied: new Map(supplied), pendingImages, services }
}

/** Returns the files without the `build` keys that take effect, so that none is reported as ignored. */
export function withoutHandledBuilds(flags: FlagValues, loaded: LoadedFiles): LoadedFiles {
  const services = Object.entries(loaded.file.services).map(([key, service]) => {
    const { build, ...rest } = service
    if (build === undefined || !isBuildHandled(loaded, key, flags.isOn('build')))
      return [key, service]
    return [key, rest.pull_policy === 'build' ? { ...rest, pull_policy: 'always' } : rest]
  })
  return { ...loaded, file: { ...loaded.file, services: Object.fromEntries(services) } }
}

async function findSource(
  context: CommandContext,
  loaded: LoadedFiles,
  question: Question & {
    readonly key: string
    readonly platformOf: PlatformOf
    readonly pending: ReadonlyMap<string, InspectedJson>
  },
): Promise<Source> {
  const { api, flags } = context
  const { stack, file } = loaded
  const { key, specOf, platformOf, pending, logins, isPreview } = question
  const { image = '', pull_policy: policy } = file.services[key] ?? {}
  const old = specOf(key)
  const isAlwaysBuilt =
    policy === 'build' &&
    !isPreview &&
    !flags.isOn('no-build') &&
    // A release ignored this policy, and its services keep their image until --build.
    (old === undefined || runsSuppliedImage(stack, old, image)) &&
    (await pushObstacle(context)) === undefined
  if (flags.isOn('build') || isAlwaysBuilt) return { type: 'missing' }
  /** Returns the name of an image that Skep has built, if it suits the service's nodes. */
  const builtAs = async (found: InspectedJson | undefined): Promise<PinnedImage | undefined> => {
    if (found === undefined) return undefined
    const name = contentImageName(stack, key, found.Id)
    if ((await findImage(api, name)) === undefined) return undefined
    const platform = await platformOf(key)
    return isForPlatform(found.Architecture ?? '', platform)
      ? restrictedImage(name, platform)
      : undefined
  }
  const next = await builtAs(pending.get(key))
  if (next !== undefined) return { type: 'built', image: next, isNew: true }
  if (runsSuppliedImage(stack, old, image)) {
    const isPulled = policy === 'always' && (await isInRegistry(api, image, logins))
    return isPulled ? { type: 'file' } : { type: 'built', image: imageOf(old) }
  }
  const isDeployed = old?.Labels?.[imageLabel] === image
  if (image === builtImageName(stack, key)) {
    const before = isDeployed ? old?.TaskTemplate?.ContainerSpec?.Labels?.[imageIdLabel] : undefined
    const pushedId = (await findImage(api, image))?.Id ?? before
    return pushedId === undefined ? { type: 'missing' } : { type: 'file', pushedId }
  }
  // A builder that shares the manager's engine has also given its image the name in the file.
  const own = isDeployed ? undefined : await builtAs(await findImage(api, image))
  return own === undefined
    ? await findFileImage(context, loaded, question)
    : { type: 'built', image: own }
}

async function findFileImage(
  { api, flags, io }: CommandContext,
  { file }: LoadedFiles,
  { key, specOf, logins }: Question & { readonly key: string },
): Promise<Source> {
  const { image = '', pull_policy: policy } = file.services[key] ?? {}
  // A registry that is unreachable must not block the update of a service that keeps its image.
  if (specOf(key)?.Labels?.[imageLabel] === image || (await findImage(api, image)) !== undefined)
    return { type: 'file' }
  if (flags.text('resolve-image') === 'never') {
    const text = `The manager lacks the image ${image}. With --resolve-image never, the nodes look for it, and only --build builds it.`
    if (file.rules === 'compose') writeWarning(io, text)
    return { type: 'file' }
  }
  const isPulled = policy !== 'never' && (await isInRegistry(api, image, logins))
  return { type: isPulled ? 'file' : 'missing' }
}

async function isInRegistry(
  api: ApiClient,
  image: string,
  logins: ReadonlyMap<string, string>,
): Promise<boolean> {
  if (image.startsWith('localhost/')) return false
  const spec = { TaskTemplate: { ContainerSpec: { Image: image } } }
  const lookup = { isResolving: true, auth: logins.get(image) ?? '' }
  return (await resolveImage(api, spec, lookup)).cause === undefined
}

async function buildMissing(
  context: CommandContext,
  loaded: LoadedFiles,
  how: Question & {
    readonly keys: readonly string[]
    readonly platformOf: PlatformOf
    readonly isPending: (key: string) => boolean
  },
): Promise<ReadonlyMap<string, PinnedImage>> {
  const { flags, io } = context
  const { stack, refuse } = loaded
  const { keys, platformOf, isPreview } = how
  if (keys.length === 0) return new Map()
  const refuseAll = (text: string): CodedError =>
    refuse(
      keys.map((key) => ({
        place: ['services', key, 'build'],
        message: `services.${key}.build: the image was not found, and ${text}`,
      })),
    )
  if (await isFollowed(context))
    throw refuseAll(`a followed stack cannot build images; ${buildElsewhere(stack)}`)
  if (isPreview) {
    writeLine(io.stderr, `The deployment would first build the images of ${keys.join(', ')}.`)
    return new Map(keys.map((key) => [key, { image: `${builtImageName(stack, key)}:unbuilt` }]))
  }
  if (flags.isOn('no-build'))
    throw refuseAll('--no-build prevents its build; omit the flag, or run "agent stack build"')
  await checkMayPush(context, `${keys.join(', ')} cannot be built`, `; ${buildElsewhere(stack)}`)
  await checkBuildOrigin(context, loaded)
  const { withBuilder } = await import('../../images/builder.ts')
  const { buildServices, pushBuilt } = await import('./build-images.ts')
  return await withBuilder(context, async (builder) => {
    const built = await buildServices(context, loaded, { builder, keys, platformOf })
    await pushBuilt(context, { builder, stack, built, isPending: how.isPending })
    return new Map(
      built.flatMap(({ id, platform, keys: same }) =>
        same.map((key) => [key, restrictedImage(contentImageName(stack, key, id), platform)]),
      ),
    )
  })
}

function buildElsewhere(stack: string): string {
  return `name an image from a registry in "image", or have an administrator run "agent stack build --project-name ${stack}"`
}
