// Finds the grants that a stack's files need, so that a missing grant stops a deployment before it has
// changed anything.

import { formatGrants, grantRemedy, missingGrants } from '../../../../core/command/access/grants.ts'
import { dataNeeds, networkNeeds, serviceNeeds } from '../../../../core/command/access/needs.ts'
import {
  type NamedId,
  type StackObject,
  stackFiles,
  stackNetworks,
  stackService,
} from '../../../../core/compose/stack.ts'
import { liftLabels } from '../../../../core/spec/lifted-labels.ts'
import { parseNetworkSpec } from '../../../../core/spec/network-json.ts'
import { serviceLabelFault } from '../../../../core/spec/own-labels.ts'
import { parseConfigSpec, parseSecretSpec } from '../../../../core/spec/secret-json.ts'
import { parseServiceSpec } from '../../../../core/spec/service-json.ts'
import { Store } from '../../../../core/store/store.ts'
import type { CommandContext } from '../../command.ts'
import { stackPath } from '../stack-list.ts'
import type { LoadedFiles } from './compose-files.ts'
import type { Contents } from './secret-versions.ts'

interface GrantsJson {
  readonly Grants: readonly string[]
  readonly Enforced: boolean
}

/** Returns the refusal if the client has a deploy key, and the files need more than the stack's grants. */
export async function grantRefusal(
  { api }: CommandContext,
  loaded: LoadedFiles,
  contents: Contents,
): Promise<string | undefined> {
  const { stack } = loaded
  const path = stackPath(stack, 'grants')
  const { Grants, Enforced } = await api.get<GrantsJson>(path)
  const missing = Enforced ? missingGrants(neededGrants(loaded, contents), Grants) : []
  if (missing.length === 0) return undefined
  return `stack ${stack} is not allowed to use ${formatGrants(missing)}; ${grantRemedy(stack, missing)}`
}

/** The leader checks each command again, and also considers the objects of other stacks. */
export function neededGrants(
  { stack, file, refuse }: LoadedFiles,
  contents: Contents,
  { isLifting = false } = {},
): readonly string[] {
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
        message: `${kind}.${key}: only an administrator can create ${name}; use a name that starts with ${stack}_, or create it by hand and mark it as external`,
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
    ...Object.entries(file.services).flatMap(([key, { image = '' }]) => {
      const spec = parseServiceSpec(stackService(key, { ...around, image }))
      return serviceNeeds(isLifting ? liftLabels(spec, serviceLabelFault).spec : spec, scope)
    }),
    ...own.networks.flatMap(({ body }) => networkNeeds(parseNetworkSpec(body))),
    ...own.secrets.flatMap(({ body }) => dataNeeds(parseSecretSpec(body))),
    ...own.configs.flatMap(({ body }) => dataNeeds(parseConfigSpec(body))),
  ]
  return [...new Set(needs)]
}
