// Implements `stack save` and `stack deploy --images`, which take the images of a project to a site
// without Internet access. The file is an ordinary image archive. A pulled image has the name in the
// Compose file there, and a built image has the name localhost/STACK-SERVICE.

import { present } from '../../../core/base/assert.ts'
import {
  buildOwners,
  builtImageName,
  contentImageName,
  isBuildHandled,
} from '../../../core/compose/service/build.ts'
import { imageFault, imageName, parseImage } from '../../../core/spec/image.ts'
import type { ArchivedImage, OpenedImages } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { type Builder, exportImage, pullImage, withBuilder } from '../images/builder.ts'
import { openTarget, pushArchived, shortName } from '../images/push.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { buildServices, exportBuilt } from './resolve/build-images.ts'
import { type LoadedFiles, loadFiles } from './resolve/compose-files.ts'
import {
  askedPlatform,
  isForPlatform,
  type PlatformOf,
  restrictedImage,
} from './resolve/image-platforms.ts'
import type { PinnedImage } from './resolve/stack-images.ts'
import { checkStackName } from './stack-list.ts'
import { withOwnFlags } from './up-flags.ts'

/** Runs `stack save`. */
export async function saveStack(typed: CommandContext): Promise<undefined> {
  const context = withOwnFlags(typed)
  const { flags, io } = context
  const output = flags.text('output')
  if (output === '' || output === '-') throw exitError('specify a file with --output', 1)
  const asked = askedPlatform(flags)
  const loaded = await loadFiles(context, { isInterpolating: true, isForCluster: false })
  checkStackName(loaded.stack)
  const archives = await io.imageArchives()
  await withBuilder(context, async (builder) => {
    const platform = asked ?? `linux/${builder.architecture}`
    // The file is created first, so that a wrong path fails before any image is built.
    const bytes = async function* (): AsyncGenerator<Uint8Array> {
      const opened: OpenedImages[] = []
      try {
        const byId = new Map<string, ArchivedImage>()
        for await (const each of collectImages(context, loaded, { builder, platform })) {
          opened.push(each.opened)
          const image = present(each.opened.images[0], 'the saved image')
          const { id, architecture } = archives.identify(image)
          if (!isForPlatform(architecture, each.platform)) {
            const text = `${builder.program.name} has ${each.names[0]} for ${architecture} instead of ${each.platform}: pull or build it for that platform, or change --platform`
            throw exitError(text, 1)
          }
          const references = [...(byId.get(id)?.references ?? []), ...each.names]
          byId.set(id, { ...image, references })
        }
        yield* archives.write([...byId.values()], new Set())
      } finally {
        for (const { close } of opened) close()
      }
    }
    await io.saveFile(output, bytes())
    writeLine(io.stdout, `Saved the images of stack ${loaded.stack} for ${platform} in ${output}`)
  })
  return undefined
}

interface CollectedImage {
  readonly opened: OpenedImages
  readonly names: readonly string[]
  readonly platform: string
}

async function* collectImages(
  context: CommandContext,
  loaded: LoadedFiles,
  { builder, platform: usual }: { readonly builder: Builder; readonly platform: string },
): AsyncGenerator<CollectedImage> {
  const { flags, io } = context
  const { stack, file, refuse } = loaded
  const platformOf: PlatformOf = async (key) => file.services[key]?.platform ?? usual
  const owners = new Map(
    [...buildOwners(file, stack)].filter(
      ([, owner]) => !flags.isOn('no-build') && isBuildHandled(loaded, owner, flags.isOn('build')),
    ),
  )
  const keys = [...new Set(owners.values())]
  for (const image of await buildServices(context, loaded, { builder, keys, platformOf })) {
    const names = image.keys.map((key) => archivedName(builtImageName(stack, key)))
    yield { opened: await exportBuilt(builder, image), names, platform: image.platform }
  }
  const saved = new Set<string>()
  for (const [key, { image = '', pull_policy: policy }] of Object.entries(file.services)) {
    const [name, platform] = [archivedName(image), await platformOf(key)]
    if (owners.has(key) || saved.has(`${name} ${platform}`)) continue
    saved.add(`${name} ${platform}`)
    const problem = (text: string): Error =>
      refuse([{ place: ['services', key, 'image'], message: `services.${key}.image: ${text}` }])
    if (parseImage(image) === undefined) throw problem(imageFault(image))
    const isPulled = policy !== 'never' && !image.startsWith('localhost/')
    const failure = isPulled ? await pullImage(builder, shortName(image), platform) : undefined
    const opened = await exportImage(builder, shortName(image), platform)
    if (opened === undefined)
      throw problem(`${builder.program.name} could neither pull nor save ${image}`)
    if (failure !== undefined)
      writeWarning(io, `${image} could not be pulled, so the image on this machine is saved.`)
    yield { opened, names: [name], platform }
  }
}

/** An archive cannot name an image by its digest, so the digest becomes a tag. */
function archivedName(image: string): string {
  const reference = parseImage(image)
  if (reference?.digest === undefined) return shortName(image)
  return `${imageName(reference)}:${reference.digest.replace(':', '-').slice(0, 128)}`
}

/** Pushes the image of every service from the archive of --images, unless any of them is unusable. */
export async function pushArchive(
  context: CommandContext,
  { stack, file, refuse }: LoadedFiles,
  platformOf: PlatformOf,
): Promise<ReadonlyMap<string, PinnedImage>> {
  const path = context.flags.text('images')
  const target = await openTarget(context)
  const { archives } = target
  const { images, close } = await archives.open(path, target)
  try {
    const owners = buildOwners(file, stack)
    const supplied = new Map<string, PinnedImage>()
    const names = new Map<ArchivedImage, Set<string>>()
    const problems: { place: string[]; message: string }[] = []
    for (const [key, { image: line = '' }] of Object.entries(file.services)) {
      const owner = owners.get(key)
      const wanted = [...(owner === undefined ? [] : [builtImageName(stack, owner)]), line]
      const found = wanted
        .flatMap((name) => images.filter((each) => each.references.includes(archivedName(name))))
        .map((image) => ({ image, ...archives.identify(image) }))
      const platform = await platformOf(key)
      const match = found.find(({ architecture }) => isForPlatform(architecture, platform))
      if (match === undefined) {
        const all = images.flatMap(({ references }) => references).join(', ')
        const text =
          found[0] === undefined
            ? `${path} lacks the image ${line}, and has only ${all || 'images without a name'}; run "agent stack save" with the same files, profiles and stack name`
            : `${path} has ${line} for ${found[0].architecture}, but the service needs ${platform}; run "agent stack save --platform ${platform}"`
        problems.push({ place: ['services', key], message: `services.${key}: ${text}` })
        continue
      }
      const name = contentImageName(stack, owner ?? key, match.id)
      supplied.set(key, restrictedImage(name, platform))
      names.set(match.image, (names.get(match.image) ?? new Set<string>()).add(name))
    }
    if (problems.length > 0) throw refuse(problems)
    for (const [image, references] of names)
      await pushArchived(target, { ...image, references: [...references] })
    return supplied
  } finally {
    close()
  }
}
