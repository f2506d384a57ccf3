// Finds the files of a project that have changed since a deployment sent them. Compose mounts the files
// themselves, so its users expect a restart to pick up an edit.

import { unversionedName } from '../../../core/object/secret.ts'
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
  const used = new Set(
    members.flatMap(
      ({
        spec: {
          task: { container },
        },
      }) => [
        ...(container.configs ?? []).map(({ configName }) => configName),
        ...(container.secrets ?? []).map(({ secretName }) => secretName),
      ],
    ),
  )
  if (used.size === 0 || (await projectIfAny(context))?.stack !== stack) return
  const families = new Set([...used].map(unversionedName))
  const paths = (await unlessFailing(readVersions(context))) ?? []
  const changed = paths.flatMap(({ name, path }) =>
    families.has(unversionedName(name)) && !used.has(name) ? path : [],
  )
  if (changed.length === 0) return
  writeWarning(
    context.io,
    `A restart keeps the deployed copy of ${[...new Set(changed)].join(', ')}, which has changed since. To apply the change, run "agent stack deploy".`,
  )
}

/** Returns the names that a deployment would give to the project's files now. */
async function readVersions(
  outer: CommandContext,
): Promise<readonly { readonly name: string; readonly path: string }[]> {
  const context = forProject(outer)
  const written = await loadProject(outer)
  const { loaded, contents } = await withPlannedBinds(
    context,
    written,
    await readContents(context.io, written),
  )
  const { stack, file, directory } = loaded
  const files = await findVersions(context, { stack, file, contents, isPreview: true })
  return files.flatMap(({ kind, key, name }) => {
    const path = file[`${kind}s`]?.[key]?.file
    return path === undefined ? [] : { name, path: path.replace(`${directory}/`, './') }
  })
}
