// Serves /skep/ui, the permanent address of the web UI.

import { parseIp } from '../../../core/base/address.ts'
import { defined } from '../../../core/base/defined.ts'
import * as schema from '../../../core/base/schema.ts'
import { isPrivateName } from '../../../core/object/domains/host-name.ts'
import { urlOfWebUi } from '../../../core/object/domains/web-ui.ts'
import { outsideHostsOf } from '../../../core/store/outside-addresses.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readJson, sendJson, sendWarnings } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { submitWithTerms } from './acme.ts'

const requestJson = schema.object<{ readonly domain: string; readonly https?: string }>({
  domain: schema.always('Domain', schema.string, ''),
  https: schema.given('HTTPS', schema.string),
})

export async function showWebUi(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const webUi = view.cluster()?.webUi
  const managers = view.all('node').filter(({ spec }) => spec.role === 'manager')
  // A public name needs the address at which a manager is reached through NAT.
  const outside = webUi && isPrivateName(webUi.domain) ? undefined : outsideHostsOf(view)
  const addresses = managers.flatMap(({ id, status: { address } }) =>
    address && !isPrivateName(address)
      ? address
      : (outside?.get(id)?.find((host) => parseIp(host)) ?? address ?? []),
  )
  sendJson(call, 200, {
    Enabled: webUi !== undefined,
    ...defined({ Domain: webUi?.domain, URL: webUi && urlOfWebUi(webUi), HTTPS: webUi?.https }),
    Managers: addresses.sort(),
  })
}

export async function enableWebUi(call: ClusterRequestContext): Promise<void> {
  const request = schema.parseAs(requestJson, await readJson(call))
  const { warnings } = await submitWithTerms(call.api.backend, {
    type: 'web-ui.enable',
    ...request,
  })
  sendWarnings(call, warnings)
}

export async function disableWebUi(call: ClusterRequestContext): Promise<void> {
  sendWarnings(call, (await call.api.backend.submit({ type: 'web-ui.disable' })).warnings)
}
