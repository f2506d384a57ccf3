// Serves GET /skep/stacks/{name}/history. The response has no specs and no registry credentials.
// With `differences=1`, each revision is compared with the revision that is listed before it.
// GET /skep/stacks/{name}/rules returns the part of the history that outlasts a removal.

import { leftByStack } from '../../../core/command/volume/left-service.ts'
import { formatHistory } from '../../../core/stack/history-json.ts'
import { requireHistory } from '../../../core/stack/proposal.ts'
import { revisionDifferences } from '../../../core/stack/revision-differences.ts'
import { contentOf } from '../../../core/store/stack-history.ts'
import { withoutOtherServices } from '../access/stack-backend.ts'
import {
  type ClusterRequestContext,
  isRestricted,
  stackOf,
  stackParam,
  unscoped,
} from '../cluster-context.ts'
import { mapPaced } from '../http/paced.ts'
import { readFlag, sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'

/** The number of changed objects that are listed for each revision. */
const differencesMax = 50

export async function showHistory(call: ClusterRequestContext): Promise<void> {
  const stack = stackParam(call)
  const view = await readView(call)
  const history = requireHistory(view, stack)
  const whole = unscoped(call.api).backend.stale().view
  const shown = (text: string): string =>
    stackOf(call) === undefined ? text : withoutOtherServices(whole, stack, text)
  // Like the audit trail, the authors are shown only to administrators.
  const json = formatHistory(view, history, { shown, hasAuthors: !isRestricted(call) })
  if (!readFlag(call, 'differences')) return sendJson(call, 200, json)
  const contents = history.revisions.map((revision) => contentOf(view, revision))
  const Revisions = await mapPaced(call, json.Revisions.entries(), async ([at, revision]) => {
    const [before, after] = [contents[at - 1], contents[at]]
    if (before === undefined || after === undefined) return revision
    const compared = revisionDifferences(before, after, differencesMax + 1)
    const found = await mapPaced(call, compared, (each) => each)
    const Differences = found.slice(0, differencesMax)
    return { ...revision, Differences, HasMoreDifferences: found.length > differencesMax }
  })
  sendJson(call, 200, { ...json, Revisions })
}

/** `Rules` is empty unless a removed stack of this name has left data. */
export async function showLeftRules(call: ClusterRequestContext): Promise<void> {
  const left = leftByStack(await unscoped(call.api).backend.read(), stackParam(call))
  sendJson(call, 200, {
    Rules: left === undefined ? '' : left.hasComposeRules ? 'compose' : 'swarm',
    Origin: left?.origin ?? '',
    Services: left?.services ?? {},
  })
}
