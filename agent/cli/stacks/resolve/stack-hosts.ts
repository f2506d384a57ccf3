// Checks before a deployment that the host names of a stack are free, and that their secrets exist.

import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { eachNodeLabels } from '../../../../core/compose/each-node.ts'
import type { Finding } from '../../../../core/compose/place.ts'
import { namespaceLabel } from '../../../../core/compose/stack-json.ts'
import {
  formatRoute,
  hostRoutesOf,
  hostSecretsOf,
} from '../../../../core/object/domains/host-labels.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import { versionLabel } from '../../../../core/object/secret.ts'
import { scopedName, secretName } from '../../../../core/object/stack-names.ts'
import { sharedRouteAdvice } from '../../../../core/spec/serving-nodes.ts'
import type { ServiceJson } from '../../api-json.ts'
import type { CommandContext } from '../../command.ts'
import type { LoadedFiles } from './compose-files.ts'
import { findObjects } from './secret-versions.ts'

/**
 * Finds three kinds of problem with the stack's host names:
 * - Another service still uses a route that the stack requests.
 * - Two services in the Compose file request the same route.
 * - The secret with a certificate or an htpasswd file is missing.
 */
export async function findHostProblems(
  context: CommandContext,
  { stack, file, leftOut }: Pick<LoadedFiles, 'stack' | 'file' | 'leftOut'>,
): Promise<readonly Finding[]> {
  const keys = Object.keys(file.services)
  if (keys.every((key) => routesIn(labelsOf(file, key)).length === 0)) return []
  const spared = new Set(leftOut.map((key) => scopedName(stack, key)))
  const owners = new Map<string, string>()
  for (const { Spec: spec } of await context.api.get<readonly ServiceJson[]>('/services')) {
    const [name, labels] = [spec?.Name ?? '', spec?.Labels ?? {}]
    // The plan decides about the stack's other services.
    if (labels[namespaceLabel] === stack && !spared.has(name)) continue
    for (const route of routesIn(labels)) owners.set(route, name)
  }
  const own = new Set(
    Object.entries(file.secrets ?? {}).flatMap(([key, each]) => [
      key,
      secretName(stack, key, each),
    ]),
  )
  const problems = [...findTakenRoutes({ stack, file }, owners)]
  for (const key of keys) {
    for (const name of Object.values(hostSecretsOf(labelsOf(file, key)))) {
      if (own.has(name) || (await hasSecret(context, name))) continue
      const why = `secret not found: ${name}; define it in the top-level secrets section`
      problems.push(labelProblem(key, why))
    }
  }
  return problems
}

/**
 * Finds the routes that two services of the file request, or that another service owns. `others` maps
 * the routes of other services to the names of those services.
 */
export function* findTakenRoutes(
  { stack, file }: Pick<LoadedFiles, 'stack' | 'file'>,
  others: ReadonlyMap<string, string> = new Map(),
): Generator<Finding, void, undefined> {
  const owners = new Map(others)
  for (const key of Object.keys(file.services)) {
    const advice = sharedRouteAdvice({ ...labelsOf(file, key), ...eachNodeLabels(file) })
    for (const route of routesIn(labelsOf(file, key))) {
      const owner = owners.get(route)
      if (owner === undefined) owners.set(route, scopedName(stack, key))
      else yield labelProblem(key, `host ${route} is already used by service ${owner}${advice}`)
    }
  }
}

function labelProblem(key: string, why: string): Finding {
  const place = ['services', key, 'deploy', 'labels']
  return { place, message: `${place.join('.')}: ${why}` }
}

/** Reports whether the cluster has a secret with this name, or a version of it. */
async function hasSecret(context: CommandContext, name: string): Promise<boolean> {
  const found = await findObjects(context, 'secret', [name])
  return found.some(({ Spec: spec }) => [spec?.Name, spec?.Labels?.[versionLabel]].includes(name))
}

function labelsOf(file: ComposeFile, key: string): Labels {
  return file.services[key]?.deploy?.labels ?? {}
}

function routesIn(labels: Labels): readonly string[] {
  return hostRoutesOf(labels).map(formatRoute)
}
