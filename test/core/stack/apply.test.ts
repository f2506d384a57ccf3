// Tests what the leader refuses and what it records when it stores a revision.

import t from 'tap'
import { asId } from '../../../core/base/id.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import type { RevisionCommand } from '../../../core/object/stack-revision.ts'
import type { StackProposal } from '../../../core/stack/proposal.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { secretSpec } from '../command/access/support.ts'
import { SmallCluster } from '../machine/support/small-cluster.ts'
import { FollowedSite } from './support/followed-site.ts'
import { count, historyJson, many, outcomeOf } from './support/outcome.ts'
import { only, Shops, shop } from './support/shops.ts'
import { Site, stack } from './support/site.ts'

const outdated = { code: 'out-of-sequence' }

function edited(
  proposal: StackProposal,
  fields: Partial<Extract<RevisionCommand, { readonly type: 'stack.apply' }>>,
): StackProposal {
  const commands = proposal.commands.map((each) =>
    each.type === 'stack.apply' ? { ...each, ...fields } : each,
  )
  return { ...proposal, commands }
}

t.test('a deployment that was planned before another change is refused', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  const proposal = site.propose({ web: 'good:2' })
  site.change('web', { image: 'good:3' })
  t.throws(() => site.apply(proposal), outdated)
})

t.test('a deployment is refused if one of its parts or its revision is missing', async (t) => {
  const site = new Site()
  const proposal = site.propose({ web: 'good:1' })
  t.throws(() => site.apply(edited(proposal, { parts: [] })), outdated)
  t.throws(() => site.apply(edited(proposal, { target: 9 })), outdated)
})

t.test("a commit's revision is refused unless the source is waiting for one", async (t) => {
  const site = new FollowedSite({ web: 'good:1' }).run(70)
  t.throws(
    () => site.apply(edited(site.propose({ web: 'good:2' }), { intent: 'commit' })),
    outdated,
  )
})

t.test('a rollout that is continued after "stack rm" changes nothing', async (t) => {
  const { cluster } = new Site()
  const { entryCount } = cluster
  cluster.submit({ type: 'stack.advance', stack, leadingSinceMs: 0 })
  t.equal(cluster.entryCount, entryCount)
})

t.test('only the deployment that raises the state level warns about it', async (t) => {
  const site = new Site(new SmallCluster())
  t.match(site.deploy({ web: 'good:1' }).join(), /now uses state version 4/)
  t.strictSame(site.deploy({ web: 'good:2' }), [])
})

t.test(
  'changes by hand become a revision without an author, which a rollback restores',
  async (t) => {
    const site = new Site().settle({ web: 'good:1' })
    site.change('web', { image: 'good:2' })
    site.run(30).settle({ web: 'good:3' })
    t.strictSame(
      historyJson(site).Revisions.map(({ Author }) => Author),
      ['local socket', '', 'local socket'],
    )
    site.rollBack()
    t.strictSame(site.run(10).images(), { web: 'good:2' })
  },
)

t.test('a repeated deployment keeps the target of "stack rollback"', async (t) => {
  const site = new Site().settle({ web: 'good:1' }).settle({ web: 'good:2' })
  site.settle({ web: 'good:2' }).rollBack()
  t.equal(outcomeOf(site), 'rollback to 1 watching: good, good')
})

t.test('a paused update suggests the same rollback as its failed revision', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  const status = () => conditionsOf(site.cluster.view, { nowMs: site.cluster.nowMs })
  site.deploy({ web: 'crash:100' })
  site.run(60)
  const command = `agent stack rollback ${stack}`
  t.match(status(), {
    conditions: [{ kind: 'update', command, rollbackStack: stack }],
    notes: [{ stack, text: command, rollbackStack: stack }],
  })
  site.change('web', { image: 'crash:200' })
  site.run(60)
  t.match(status().conditions, [{ command }], 'the previous spec of the service has failed')
  site.rollBack()
  t.strictSame(site.run(10).images(), { web: 'good:1' })
})

t.test('no rollback is suggested while no revision has worked', async (t) => {
  const site = new Site()
  for (const web of ['crash:100', 'crash:200']) {
    site.deploy({ web })
    site.run(60)
  }
  const { conditions } = conditionsOf(site.cluster.view, { nowMs: site.cluster.nowMs })
  t.match(conditions, [{ kind: 'update', command: 'agent service ps' }])
})

t.test('a revision no longer counts as chosen by hand once a commit asks for it', async (t) => {
  const site = new FollowedSite({ web: 'good:1' }).run(70)
  site.deploy({ web: 'good:2' })
  site.run(70).push({ web: 'good:2' })
  site.run(10).push({ web: 'crash:100' })
  t.match(site.run(90).problems(), [/The stack runs commit c2\./])
})

t.test(
  "a revision keeps the leader's warnings about it, but not the time of a first run",
  async (t) => {
    const site = new Site()
    const job = { image: 'done:100', labels: { 'skep.schedule': '@daily' } }
    const web = { task: { placement: { preferences: [{ spread: 'rack' }] } } }
    t.match(site.deploy({ job, web }).join(), /first runs at/)
    t.strictSame(historyJson(site).Revisions[0]?.Warnings, [
      'Placement preference spread=rack is ignored, because nodes have no such attribute.',
    ])
  },
)

t.test(
  'the warnings of a rollback are not stored with the revision that it restores',
  async (t) => {
    const labels = { 'skep.host': 'shop.lan:80' }
    const site = new Site().settle({ web: { labels } })
    const { Revisions } = historyJson(site)
    site.settle({ web: { labels: { ...labels, 'skep.host.allow': '10.0.0.0/8' } } })
    t.match(site.rollBack().join(), /skep.host.allow/)
    t.strictSame(historyJson(site).Revisions[0], Revisions[0])
  },
)

t.test(
  'an unused version of a secret is removed after the last batch, and not before',
  async (t) => {
    const site = new Site()
    const spec = secretSpec('shop_users.1', { [versionLabel]: 'shop_users' })
    const { id } = site.cluster.submit({ type: 'secret.create', spec })
    const isKept = (): boolean => site.cluster.view.get('secret', id) !== undefined
    site.deploy(many('good:1'), { secret: 2 })
    t.ok(isKept())
    site.run(1)
    t.notOk(isKept())
  },
)

t.test(
  'a commit inherits the verdict of the commit that it equals, and not an older failure',
  async (t) => {
    const site = new FollowedSite({ web: 'crash:100' }).run(30)
    site.push({ web: 'good:1' })
    site.run(70).push({ web: 'good:1' })
    t.equal(site.run(6).describe(), 'main at c3')
  },
)

t.test('the later batches of a commit are applied after its child process has ended', async (t) => {
  const site = new FollowedSite(many('good:1')).run(1)
  const { attempt } = site.source
  const author = { type: 'source', nodeId: asId<never>('n1'), stack, attempt } as const
  site.apply(site.propose(many('good:1'), { author }), author)
  site.cluster.submit({ type: 'source.ended', stack, attempt, result: { type: 'deployed' } })
  site.cluster.advance(1_000)
  t.equal(count(site, 'good:1'), 110)
})

t.test('only the first deployment of a fleet warns about state version 5', async (t) => {
  const fleet = new Shops('a')
  t.match(fleet.deploy(shop(1)).join(), /state version 5/)
  t.notMatch(fleet.deploy(shop(2)).join(), /state version/)
})

t.test('a pilot needs an earlier revision, and only a rollback to that one ends it', async (t) => {
  const fleet = new Shops('ab')
  t.throws(() => fleet.apply(edited(fleet.propose(shop(1)), { only })), outdated)
  const proposal = fleet.settle(shop(1)).settle(shop(2), { only }).propose(shop(3), { only })
  const apply = (fields: object) => fleet.apply(edited(proposal, { revisions: [], ...fields }))
  t.throws(() => apply({ only: undefined, target: 1 }), /is a pilot/)
  t.throws(() => apply({ only: undefined, target: 2, intent: 'rollback' }), /is a pilot/)
  apply({ target: 1 })
  t.ok(fleet.history.pilot)
})
