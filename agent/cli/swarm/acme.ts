// Handles the --acme and --acme-eab flags of `init` and `swarm update`. These settings have their
// own API route and are stored outside the cluster's spec. If they were in the spec, Docker's CLI
// would erase them, because it replaces the whole spec and omits unknown fields.

import { hasCode } from '../../../core/base/error.ts'
import { validateAcme } from '../../../core/spec/acme.ts'
import { type CommandContext, exitError } from '../command.ts'
import { cut } from '../flags/key-value.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { type WarningsJson, writeWarnings } from '../messages.ts'

export interface AcmeRequest {
  readonly Directory: string
  readonly EABKeyID?: string
  readonly EABKey?: string
}

/**
 * Builds the request from --acme and --acme-eab, or returns undefined if neither flag is set. The
 * values are validated by the same rules as on a manager, so that an invalid value fails the
 * command before anything is changed.
 */
export function acmeRequest({ flags }: Pick<CommandContext, 'flags'>): AcmeRequest | undefined {
  if (!flags.isSet('acme', 'acme-eab')) return undefined
  if (!flags.isSet('acme')) throw exitError('--acme-eab requires an ACME server: add --acme URL', 1)
  const directory = flags.text('acme')
  const { before: keyId, after: key } = cut(flags.text('acme-eab'), ':')
  const isBound = flags.isSet('acme-eab')
  validateAcme({
    ...(directory === 'off' ? {} : { directoryUrl: directory }),
    ...(isBound ? { binding: { keyId, key } } : {}),
  })
  return { Directory: directory, ...(isBound ? { EABKeyID: keyId, EABKey: key } : {}) }
}

export async function sendAcme({ api, io }: CommandContext, body: AcmeRequest): Promise<void> {
  writeWarnings(
    io,
    await explainOldAgent(api.post<WarningsJson | undefined>('/skep/acme', { body })),
  )
}

/**
 * Throws `not-supported` if the agent is too old for the ACME flags. This check also works on a
 * node that is not part of a cluster.
 */
export async function checkAcmeKnown({ api }: CommandContext): Promise<void> {
  try {
    await explainOldAgent(api.get('/skep/acme'))
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
  }
}
