// Checks the rules that apply only to a followed stack, and finds the grants that a revision needs.

import { dataNeeds, networkNeeds, serviceNeeds } from '../../../core/command/access/needs.ts'
import {
  type NamedId,
  type StackObject,
  stackFiles,
  stackNetworks,
  stackService,
} from '../../../core/compose/stack.ts'
import { isWithin } from '../../../core/object/task-storage.ts'
import { parseNetworkSpec } from '../../../core/spec/network-json.ts'
import { parseConfigSpec, parseSecretSpec } from '../../../core/spec/secret-json.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { Store } from '../../../core/store/store.ts'
import { type CommandContext, exitError } from '../../cli/command.ts'
import { type LoadedFiles, loadFiles } from '../../cli/stacks/compose-files.ts'
import type { Contents } from '../../cli/stacks/secret-versions.ts'
import { withPlannedBinds } from '../../cli/stacks/stack-binds.ts'
import { checkStack } from '../../cli/stacks/stack-check.ts'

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
  return neededGrants(loaded, contents)
}

/** The leader checks each command again, and also considers the objects of other stacks. */
function neededGrants({ stack, file, refuse }: LoadedFiles, contents: Contents): readonly string[] {
  const data = (key: string): string => contents.get(key) ?? ''
  const filesOf = (kind: 'secrets' | 'configs'): readonly StackObject[] =>
    stackFiles(stack, file[kind], (key) => data(`${kind}.${key}`))
  const own = {
    networks: stackNetworks(stack, file).own,
    secrets: filesOf('secrets'),
    configs: filesOf('configs'),
  }
  const problems = Object.entries(own).flatMap(([kind, objects]) =>
    objects
      .filter(({ name }) => !name.startsWith(`${stack}_`))
      .map(({ key, name }) => ({
        place: [kind, key],
        message: `${kind}.${key}: a followed stack cannot create ${name}; use a name that starts with ${stack}_, or create it by hand and mark it as external`,
      })),
  )
  if (problems.length > 0) throw refuse(problems)
  const namesOf = (kind: 'secrets' | 'configs'): ReadonlyMap<string, NamedId> => {
    const external = Object.entries(file[kind] ?? {}).map(([key, { name = key }]) => ({
      key,
      name,
    }))
    return new Map([...external, ...own[kind]].map(({ key, name }) => [key, { name, id: name }]))
  }
  const around = {
    stack,
    file,
    secrets: namesOf('secrets'),
    configs: namesOf('configs'),
    seccompProfile: data,
  }
  const scope = { stack, view: new Store().committed }
  const needs = [
    ...Object.entries(file.services).flatMap(([key, { image = '' }]) =>
      serviceNeeds(parseServiceSpec(stackService(key, { ...around, image })), scope),
    ),
    ...own.networks.flatMap(({ body }) => networkNeeds(parseNetworkSpec(body))),
    ...own.secrets.flatMap(({ body }) => dataNeeds(parseSecretSpec(body))),
    ...own.configs.flatMap(({ body }) => dataNeeds(parseConfigSpec(body))),
  ]
  return [...new Set(needs)]
}
