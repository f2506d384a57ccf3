// Finds the files of a project that have changed since a deployment sent them. Compose mounts the files
// themselves, so its users expect a restart to pick up an edit.

import type { ComposeService } from '../../../core/compose/compose-file.ts'
import { unversionedName } from '../../../core/object/secret.ts'
import { scopedName } from '../../../core/object/stack-names.ts'
import { formatNames } from '../../../core/status/wording.ts'
import { type CommandContext, unlessFailing } from '../command.ts'
import { writeWarning } from '../messages.ts'
import { forProject, loadProject, projectIfAny } from './project-names.ts'
import { findVersions, readContents } from './resolve/secret-versions.ts'
import { withPlannedBinds } from './resolve/stack-binds.ts'
import type { StackMember } from './stack-members.ts'

/** Says nothing outside the project's directory, or if its files cannot be read. */
export async function warnOfOutdatedFiles(
  context: CommandContext,
  stack: string,
  members: readonly StackMember[],
): Promise<void> {
  if (members.every((each) => filesOf(each).length === 0)) return
  if ((await projectIfAny(context))?.stack !== stack) return
  const versions = await unlessFailing(readVersions(context))
  const changed = members.flatMap((member) => {
    const [used, wanted] = [filesOf(member), versions?.get(member.spec.name)]
    if (wanted === undefined) return []
    const isGone = ({ name }: SentFile): boolean =>
      !wanted.some((each) => unversionedName(each.name) === unversionedName(name))
    const added = wanted.filter(({ name }) => !used.some((each) => each.name === name))
    return [...added, ...used.filter(isGone)].flatMap(({ path }) => path ?? [])
  })
  if (changed.length === 0) return
  writeWarning(
    context.io,
    `A restart keeps the deployed files, but the project has since changed ${formatNames([...new Set(changed)])}. To apply the change, run "agent stack deploy".`,
  )
}

interface SentFile {
  /** The name of the secret or config. */
  readonly name: string
  readonly path: string | undefined
}

/** A deployed file is known only by its path in the container. */
function filesOf({ spec }: StackMember): readonly SentFile[] {
  const { configs = [], secrets = [] } = spec.task.container
  return [
    ...configs.map(({ configName, file }) => ({ name: configName, path: file?.name })),
    ...secrets.map(({ secretName, file }) => ({ name: secretName, path: file?.name })),
  ]
}

/** Returns the files that a deployment would give to each service now. */
async function readVersions(
  outer: CommandContext,
): Promise<ReadonlyMap<string, readonly SentFile[]>> {
  const context = forProject(outer)
  const written = await loadProject(outer)
  const { loaded, contents } = await withPlannedBinds(
    context,
    written,
    await readContents(context.io, written),
  )
  const { stack, file, directory } = loaded
  const files = await findVersions(context, { stack, file, contents, isPreview: true })
  const mountedBy = (service: ComposeService): readonly SentFile[] =>
    (['config', 'secret'] as const).flatMap((kind) =>
      (service[`${kind}s`] ?? []).map(({ source }) => {
        const object = file[`${kind}s`]?.[source]
        const { name = object?.name ?? source } =
          files.find((each) => each.kind === kind && each.key === source) ?? {}
        return { name, path: object?.file?.replace(`${directory}/`, './') }
      }),
    )
  return new Map(
    Object.entries(file.services).map(([key, each]) => [scopedName(stack, key), mountedBy(each)]),
  )
}
