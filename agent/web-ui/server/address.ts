// Implements `agent ui enable`, `agent ui disable` and `agent ui status`, which manage the permanent
// address of the web UI.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { isPrivateName } from '../../../core/object/domains/host-name.ts'
import { webUiId } from '../../../core/object/domains/web-ui.ts'
import type { CommandContext } from '../../cli/command.ts'
import { showHosts } from '../../cli/hosts/service-hosts.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../../cli/messages.ts'
import { type ListForm, writeFormatted } from '../../cli/output/list.ts'

interface AddressJson {
  readonly Enabled: boolean
  readonly Domain?: string
  readonly URL?: string
  readonly HTTPS?: string
  readonly Managers: readonly string[]
}

const addressForm: ListForm = {
  typeName: 'webUiContext',
  headings: {
    Enabled: 'ENABLED',
    Domain: 'DOMAIN',
    URL: 'URL',
    HTTPS: 'HTTPS',
    Managers: 'MANAGERS',
  },
  table: 'table {{.Enabled}}\t{{.URL}}\t{{.HTTPS}}\t{{.Managers}}',
}

export async function manageAddress(context: CommandContext): Promise<undefined> {
  const { api, io, flags, args } = context
  const [verb, Domain] = args
  const read = (): Promise<AddressJson> => api.get<AddressJson>('/skep/ui')
  const before = await read().catch((cause: unknown) => {
    if (!hasCode(cause, 'not-found', 'not-supported')) throw cause
    const text = `the daemon at ${api.host} cannot serve the web UI at a domain: it is either Docker or an older agent; upgrade it`
    throw new CodedError('not-supported', text, { cause })
  })
  if (flags.isSet('format')) {
    const { Enabled, Domain = '', URL = '', HTTPS = '', Managers } = before
    const rows = [{ fields: { Enabled, Domain, URL, HTTPS, Managers: Managers.join(', ') } }]
    return void writeFormatted(io.stdout, { form: addressForm, format: flags.text('format'), rows })
  }
  if (verb === 'disable' && before.Domain !== undefined) {
    await api.delete('/skep/ui')
    return void writeLine(
      io.stdout,
      `The web UI is no longer served at ${before.Domain}, and its sessions have ended.`,
    )
  }
  if (verb === 'enable') {
    const HTTPS = flags.isSet('https') ? flags.text('https') : undefined
    const answer = await api.post<WarningsJson | undefined>('/skep/ui', {
      body: { Domain, ...defined({ HTTPS }) },
    })
    writeWarnings(io, answer)
  }
  const now = verb === 'enable' ? await read() : before
  if (now.Domain === undefined)
    return void writeLine(
      io.stdout,
      'The web UI has no permanent address. To give it one, run: agent ui enable DOMAIN',
    )
  if (before.Domain !== undefined && before.Domain !== now.Domain)
    writeLine(io.stdout, `The web UI has moved from ${before.Domain}, and its sessions have ended.`)
  writeLine(io.stdout, `${now.Domain} must resolve only to managers: ${now.Managers.join(', ')}`)
  if (!isPrivateName(now.Domain) && now.Managers.some(isPrivateName))
    writeLine(
      io.stderr,
      'The Internet cannot reach a private address. For a manager behind NAT, use its public address instead, and forward ports 80 and 443.',
    )
  // A deploy key sees only the host names of its stack.
  if ((await showHosts(context, [webUiId], { isQuiet: false })) === 0)
    writeLine(io.stdout, now.URL ?? now.Domain)
  if (verb === 'enable')
    writeLine(
      io.stdout,
      'Users log in with an access key, such as one from: agent key create --role read NAME',
    )
  return undefined
}
