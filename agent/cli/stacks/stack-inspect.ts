// Collects what `stack inspect` prints. The cluster has no single object for a stack.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { storedRules } from '../../../core/compose/rules.ts'
import type { HistoryJson } from '../../../core/stack/history-json.ts'
import type { ApiClient } from '../api.ts'
import { compareNatural } from '../output/natural-order.ts'
import { sourcesByStack, stackPath, stackServices } from './stack-list.ts'

/** Throws `not-found` if the stack has neither a service nor a source. */
export async function describeStack(api: ApiClient, name: string): Promise<object> {
  const services = await stackServices(api, name)
  const source = (await sourcesByStack(api)).get(name)
  if (services.length === 0 && source === undefined) {
    throw new CodedError('not-found', `nothing found in stack: ${name}`)
  }
  // A stack need not have revisions, and an older agent knows neither route.
  const optional = <T>(action: string): Promise<T | undefined> =>
    api.get<T>(stackPath(name, action)).catch((error: unknown) => {
      if (hasCode(error, 'not-found', 'not-supported')) return undefined
      throw error
    })
  const history = await optional<HistoryJson>('history')
  const grants = await optional<{ readonly Grants: readonly string[] }>('grants')
  return {
    Name: name,
    Rules: storedRules(services.map(({ Spec }) => Spec?.Labels)).rules,
    Services: services.map(({ Spec }) => Spec?.Name ?? '').toSorted(compareNatural),
    Source: source ?? '',
    Grants: grants?.Grants ?? [],
    Revision: history?.Revisions.find(({ Revision }) => Revision === history.Current) ?? null,
  }
}
