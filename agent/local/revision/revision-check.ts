// Checks the rules that apply only to a followed stack, and finds the grants that a revision needs.

import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { type CommandContext, exitError } from '../../cli/command.ts'
import { loadFiles } from '../../cli/stacks/resolve/compose-files.ts'
import { withPlannedBinds } from '../../cli/stacks/resolve/stack-binds.ts'
import { checkStack } from '../../cli/stacks/resolve/stack-check.ts'
import { neededGrants } from '../../cli/stacks/resolve/stack-grants.ts'

/** Returns the grants that the revision needs. Throws if it cannot be deployed. */
export async function checkRevision(context: CommandContext): Promise<readonly string[]> {
  const { io } = context
  const written = await loadFiles(context, { isInterpolating: true, isForCluster: true })
  if (Object.keys(written.file.services).length === 0) {
    throw exitError(
      'the Compose files define no service; use "agent stack rm" to remove a stack',
      1,
    )
  }
  const { sources, devices } = written.projectPaths
  const relative = new Set([...sources.keys(), ...devices.values()])
  const outside = [...relative].filter((path) => !isWithin(path, io.directory))
  if (outside.length > 0) {
    throw exitError(
      'a relative mount leads out of the repository; write an absolute path to mount a directory of the node',
      1,
    )
  }
  const { loaded, contents } = await withPlannedBinds(
    context,
    written,
    await checkStack(io, written),
  )
  const remedy =
    loaded.file.rules === 'compose'
      ? 'add the path to the repository, or write an absolute path'
      : "use a config or a volume, or deploy the stack with Compose's rules (x-skep-rules: compose)"
  const problems = Object.entries(loaded.file.services).flatMap(([key, { volumes = [] }]) =>
    volumes
      .filter(({ type, source = '' }) => type === 'bind' && isWithin(source, io.directory))
      .map(({ source }) => ({
        place: ['services', key, 'volumes'],
        message: `services.${key}.volumes: ${source} cannot be mounted, because the nodes have no copy of the repository; ${remedy}`,
      })),
  )
  if (problems.length > 0) throw loaded.refuse(problems)
  // A deployed stack may have backup labels that an earlier release ignored. It must keep following
  // its repository without their grants, so the leader only reports such labels.
  return neededGrants(loaded, contents, { isLifting: loaded.deployed.stored === undefined })
}
