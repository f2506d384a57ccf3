// Builds the images of services on this machine, and pushes them to the manager under names that
// follow from their content. Implements `stack build`.

import { present } from '../../../../core/base/assert.ts'
import { equal } from '../../../../core/base/equal.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { startOrder } from '../../../../core/compose/depends-on.ts'
import {
  buildOwners,
  contentImageName,
  type ServiceBuild,
  serviceBuild,
} from '../../../../core/compose/service/build.ts'
import { scopedName } from '../../../../core/object/stack-names.ts'
import { splitReference } from '../../../../core/spec/image.ts'
import { type CommandContext, exitError } from '../../command.ts'
import {
  type Builder,
  buildImage,
  connectEngine,
  exportImage,
  withBuilder,
} from '../../images/builder.ts'
import {
  inspectImage,
  openTarget,
  pushArchived,
  pushFromEngine,
  type Target,
} from '../../images/push.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import { checkBuildOrigin } from '../project-names.ts'
import { checkStackName, servicesByName } from '../stack-list.ts'
import { withOwnFlags } from '../up-flags.ts'
import { type LoadedFiles, loadFiles } from './compose-files.ts'
import { askedPlatform, nodePlatforms, type PlatformOf } from './image-platforms.ts'
import { pendingImageName, pushObstacle } from './manager-images.ts'

export interface BuiltImage {
  readonly id: string
  readonly platform: string
  /** The services whose builds are equal. */
  readonly keys: readonly string[]
}

/** Runs `stack build`. */
export async function buildStack(typed: CommandContext): Promise<undefined> {
  const context = withOwnFlags({ ...typed, args: [] })
  const { api, flags, io } = context
  const asked = askedPlatform(flags)
  const loaded = await loadFiles(context, { isInterpolating: true, isForCluster: true })
  const { stack, file, deployed } = loaded
  checkStackName(stack)
  const keys = selectServices(loaded, typed.args)
  if (keys.length === 0) {
    writeWarning(io, `No service of stack ${stack} has "build", so nothing was built.`)
    return undefined
  }
  const obstacle = deployed.failure?.message ?? (await pushObstacle(context))
  if (obstacle === undefined) await checkBuildOrigin(context, loaded)
  const services = obstacle === undefined ? await servicesByName(api, stack) : undefined
  const ofNodes = nodePlatforms(api, loaded, (key) => services?.get(scopedName(stack, key))?.Spec)
  await withBuilder(context, async (builder) => {
    const platformOf: PlatformOf = async (key) =>
      file.services[key]?.platform ??
      asked ??
      (obstacle === undefined ? await ofNodes(key) : `linux/${builder.architecture}`)
    const built = await buildServices(context, loaded, {
      builder,
      keys,
      platformOf,
      isPulling: flags.isOn('pull'),
    })
    if (obstacle === undefined)
      await pushBuilt(context, { builder, stack, built, isPending: () => true })
    for (const { id, keys: same } of built) {
      for (const key of same) writeLine(io.stdout, `Built ${contentImageName(stack, key, id)}`)
    }
  })
  if (obstacle !== undefined) {
    writeWarning(
      io,
      `The images stay on this machine until you run "agent stack deploy --build": ${obstacle}`,
    )
  }
  return undefined
}

function selectServices(
  { stack, file, leftOut }: LoadedFiles,
  names: readonly string[],
): readonly string[] {
  const owners = buildOwners(file, stack)
  const all = [...new Set(owners.values())]
  const chosen = names.map((name) => {
    const owner = owners.get(name)
    if (owner !== undefined) return owner
    const remedy = leftOut.includes(name)
      ? 'enable its profile with --profile'
      : `the services with "build" are ${all.join(', ') || 'none'}, and --project-name names the stack`
    throw exitError(`stack ${stack} has no service ${name} to build: ${remedy}`, 1)
  })
  return names.length === 0 ? all : chosen
}

/** Builds one image after another, each after those of its dependencies. Equal builds run once. */
export async function buildServices(
  { flags, io }: CommandContext,
  loaded: LoadedFiles,
  how: {
    readonly builder: Builder
    readonly keys: readonly string[]
    readonly platformOf: PlatformOf
    readonly isPulling?: boolean
  },
): Promise<readonly BuiltImage[]> {
  const { builder, keys, platformOf } = how
  const groups: { build: ServiceBuild; platform: string; keys: string[]; tags: string[] }[] = []
  for (const [key, build] of orderBuilds(loaded, keys)) {
    const platform = await platformOf(key)
    if (build.ignoredKeys.length > 0)
      writeWarning(io, `Ignoring the build options ${build.ignoredKeys.join(', ')} of ${key}.`)
    const same = groups.find(
      (each) => each.platform === platform && equal(each.build.recipe, build.recipe),
    )
    same?.keys.push(key)
    same?.tags.push(...build.tags)
    if (same === undefined) groups.push({ build, platform, keys: [key], tags: [...build.tags] })
  }
  const more = [
    ...flags.all('build-arg').flatMap((value) => ['--build-arg', value]),
    ...(flags.isOn('no-cache') ? ['--no-cache'] : []),
  ]
  const built: BuiltImage[] = []
  for (const { build, platform, keys: same, tags } of groups) {
    const what = same.join(', ')
    if (!builder.isQuiet)
      writeLine(io.stderr, `Building ${what} for ${platform} with ${builder.program.name}`)
    const recipe = {
      ...build.recipe,
      flags: [...build.recipe.flags, ...more],
      isPulling: build.recipe.isPulling || how.isPulling === true,
    }
    const id = await buildImage(builder, recipe, { what, tags: [...new Set(tags)], platform })
    const wanted = same.filter((key) => keys.includes(key))
    if (wanted.length > 0) built.push({ id, platform, keys: wanted })
  }
  return built
}

/** Returns the builds of the services, and of the services that they name as a context. */
function orderBuilds(
  loaded: LoadedFiles,
  keys: readonly string[],
): ReadonlyMap<string, ServiceBuild> {
  const { file, refuse } = loaded
  const builds = new Map<string, ServiceBuild>()
  const add = (key: string, trail: readonly string[]): void => {
    if (builds.has(key)) return
    const build = serviceBuild(key, loaded)
    for (const base of build.bases) {
      const isCycle = trail.includes(base)
      if (isCycle || file.services[base]?.build === undefined) {
        const problem = isCycle ? `needs the image of ${key}` : 'is not enabled or has no "build"'
        const message = `services.${key}.build.additional_contexts: the service ${base} ${problem}`
        throw refuse([{ place: ['services', key, 'build'], message }])
      }
      add(base, [...trail, base])
    }
    builds.set(key, build)
  }
  for (const key of startOrder(file).keys) if (keys.includes(key)) add(key, [key])
  return builds
}

/** Gives the manager the images. With `isPending`, the next deployment of the stack uses them. */
export async function pushBuilt(
  context: CommandContext,
  how: {
    readonly builder: Builder
    readonly stack: string
    readonly built: readonly BuiltImage[]
    readonly isPending: (key: string) => boolean
  },
): Promise<void> {
  const { builder, stack, built, isPending } = how
  const target = await openTarget(context)
  for (const image of built) {
    const references = image.keys.flatMap((key) => [
      contentImageName(stack, key, image.id),
      ...(isPending(key) ? [pendingImageName(stack, key)] : []),
    ])
    if (!(await nameOnNode(target, image.id, references)))
      await transfer(target, builder, { image, references })
  }
}

/** Reports whether the node has the image with these names now, so that no transfer is needed. */
async function nameOnNode(
  { context: { api }, hasDocker }: Target,
  id: string,
  references: readonly string[],
): Promise<boolean> {
  const there = await inspectImage(api, `sha256:${id}`)
  const missing = references.filter((name) => there?.RepoTags?.includes(name) !== true)
  // The built-in runtime would keep an image forever after this request.
  if (there === undefined || !hasDocker) return missing.length === 0
  for (const name of missing) {
    const { repository: repo, tag } = splitReference(name)
    await api.post(`/images/${there.Id}/tag`, { query: { repo, tag } })
  }
  return true
}

async function transfer(
  target: Target,
  builder: Builder,
  { image, references }: { readonly image: BuiltImage; readonly references: readonly string[] },
): Promise<void> {
  const engine = await connectEngine(builder)
  try {
    const found = engine && (await inspectImage(engine, image.id))
    if (engine !== undefined && found !== undefined)
      return await pushFromEngine(target, engine, { image: found, name: image.id, references })
  } finally {
    engine?.close()
  }
  const { images, close } = await exportBuilt(builder, image)
  try {
    await pushArchived(target, { ...present(images[0], 'the saved image'), references })
  } finally {
    close()
  }
}

export async function exportBuilt(builder: Builder, { id, platform, keys }: BuiltImage) {
  const opened = await exportImage(builder, id, platform)
  if (opened !== undefined && opened.images.length > 0) return opened
  opened?.close()
  const text = `${builder.program.name} could not save the image of ${keys.join(', ')}: if the temporary directory is full, set TMPDIR to another one`
  throw new CodedError('engine', text)
}
