// Handles the --acme* flags of `init` and `swarm update`. These settings have their own API route
// and are stored outside the cluster's spec. If they were in the spec, Docker's CLI would erase
// them, because it replaces the whole spec and omits unknown fields.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { decodeTextFile } from '../../../core/base/text-file.ts'
import { defaultAcme } from '../../../core/object/cluster.ts'
import { changedAcme, checkEmail, validateAcme } from '../../../core/spec/acme.ts'
import { type CommandContext, exitError } from '../command.ts'
import { cut } from '../flags/key-value.ts'
import { explainOldAgent } from '../hosts/host-api.ts'
import { type WarningsJson, writeWarnings } from '../messages.ts'
import { readSmallFile } from '../small-file.ts'

export interface AcmeRequest {
  readonly Directory?: string
  readonly EABKeyID?: string
  readonly EABKey?: string
  readonly Email?: string
  readonly PrivateNames?: boolean
  readonly CACert?: string
}

/**
 * Builds the request from the --acme* flags, or returns undefined if none is set. The values are
 * validated by the same rules as on a manager, so that an invalid value fails the command before
 * anything is changed.
 */
export async function acmeRequest(
  context: Pick<CommandContext, 'flags' | 'io'>,
  { isNewCluster }: { readonly isNewCluster: boolean },
): Promise<AcmeRequest | undefined> {
  const { flags } = context
  if (!flags.isSet('acme', 'acme-eab', 'acme-email', 'acme-private', 'acme-ca')) return undefined
  const isBound = flags.isSet('acme-eab')
  if (isBound && !flags.isSet('acme'))
    throw exitError('--acme-eab requires an ACME server: add --acme URL', 1)
  const directory = flags.isSet('acme') ? flags.text('acme') : undefined
  const { before: keyId, after: key } = cut(flags.text('acme-eab'), ':')
  const email = flags.isSet('acme-email') ? flags.text('acme-email') : undefined
  const isForPrivateNames = flags.isSet('acme-private') ? flags.isOn('acme-private') : undefined
  const trustedRoots = flags.isSet('acme-ca') ? await readTrustedRoots(context) : undefined
  const options = defined({ email, isForPrivateNames, trustedRoots })
  if (directory !== undefined) {
    const server = {
      ...(directory === 'off' ? {} : { directoryUrl: directory }),
      ...(isBound ? { binding: { keyId, key } } : {}),
    }
    validateAcme(changedAcme({}, { server, ...options }))
  } else if (isNewCluster) validateAcme(changedAcme(defaultAcme, options))
  else if (email) checkEmail(email)
  return {
    ...defined({ Directory: directory, Email: email }),
    ...defined({ PrivateNames: isForPrivateNames, CACert: trustedRoots }),
    ...(isBound ? { EABKeyID: keyId, EABKey: key } : {}),
  }
}

async function readTrustedRoots(context: Pick<CommandContext, 'flags' | 'io'>): Promise<string> {
  const path = context.flags.text('acme-ca')
  if (path === '') return ''
  const text = decodeTextFile(await readSmallFile(context.io, path))
  if (text.includes('PRIVATE KEY-----'))
    throw exitError(
      `--acme-ca: ${path} contains a private key: supply only the root certificate`,
      1,
    )
  if (text.includes('-----BEGIN CERTIFICATE-----')) return text
  throw exitError(
    `--acme-ca: ${path} has no certificate: supply a root certificate in PEM format`,
    1,
  )
}

export async function sendAcme({ api, io }: CommandContext, body: AcmeRequest): Promise<void> {
  // An older agent would ignore the fields that it does not know.
  if ((body.Email ?? body.PrivateNames ?? body.CACert) !== undefined) {
    const { Email } = await explainOldAgent(api.get<AcmeRequest>('/skep/acme'))
    if (Email === undefined) {
      const text =
        'this agent is too old to support --acme-email, --acme-private and --acme-ca: upgrade it ("agent version" shows the client and server versions)'
      throw new CodedError('not-supported', text)
    }
  }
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
