// Serves GET /skep/stacks/{name}/history. The response has no specs and no registry credentials.

import { formatHistory } from '../../../core/stack/history-json.ts'
import { requireHistory } from '../../../core/stack/proposal.ts'
import { withoutOtherServices } from '../access/stack-backend.ts'
import {
  type ClusterRequestContext,
  isRestricted,
  stackOf,
  stackParam,
  unscoped,
} from '../cluster-context.ts'
import { sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

export async function showHistory(call: ClusterRequestContext): Promise<void> {
  const stack = stackParam(call)
  const view = await readView(call)
  const history = requireHistory(view, stack)
  const whole = unscoped(call.api).backend.stale().view
  const shown = (text: string): string =>
    stackOf(call) === undefined ? text : withoutOtherServices(whole, stack, text)
  // Like the audit trail, the authors are shown only to administrators.
  sendJson(call, 200, formatHistory(view, history, { shown, hasAuthors: !isRestricted(call) }))
}
