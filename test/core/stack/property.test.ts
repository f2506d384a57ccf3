// Checks the guarantees of revisions over random stories (support/story.ts), and shows that the
// stories notice planted faults.

import t from 'tap'
import type { StackProposal } from '../../../core/stack/proposal.ts'
import { seeds } from '../../support/seeds.ts'
import { type Options, type Services, Site } from './support/site.ts'
import { Story } from './support/story.ts'

const stepCount = 25

t.test(
  'rollbacks restore what ran, data has one writer, and no protection ends silently',
  async (t) => {
    for (const seed of seeds(process.env['FIRST_SEED'] ? 100 : 5)) {
      const { violations, log } = new Story(new Site(), seed).play(stepCount)
      t.strictSame(violations, [], `seed ${seed}`, { log })
    }
  },
)

t.test(
  'the leader becomes idle after a task is orphaned while its successor is pending',
  async (t) => {
    t.strictSame(new Story(new Site(), 2160).play(stepCount).violations, [])
  },
)

t.test('a return keeps later changes beside a broken service that no files listed', async (t) => {
  t.strictSame(new Story(new Site(), 1702172082).play(stepCount).violations, [])
})

t.test('an update continues after its node has returned with both tasks of a slot', async (t) => {
  t.strictSame(new Story(new Site(), 3062).play(stepCount).violations, [])
})

t.test('a rollback that restores a broken unlisted service does not become good', async (t) => {
  t.strictSame(new Story(new Site(), 1_443_194_671).play(stepCount).violations, [])
})

/** For each kind of violation, a site with a defect that must cause it. */
const planted: Readonly<Record<string, typeof Site>> = {
  restore: class extends Site {
    override rollBack(number?: number): readonly string[] {
      const warnings = super.rollBack(number)
      const [key = ''] = Object.keys(this.images())
      this.change(key, { image: this.service(key).spec.task.container.image.replace(/@.*/, '') })
      return warnings
    }
  },
  writer: class extends Site {
    override propose(services: Services, options?: Options): StackProposal {
      const text = JSON.stringify(services).replaceAll(
        '"labels":{',
        '$&"skep.volume.shared":"true",',
      )
      return super.propose(JSON.parse(text), options)
    }
  },
  protection: class extends Site {
    override apply(proposal: StackProposal): readonly string[] {
      return super.apply(proposal).filter((text) => !text.includes('loses'))
    }
  },
  refusal: class extends Site {
    override apply(proposal: StackProposal): readonly string[] {
      this.upload(100 + this.cluster.entryCount)
      return super.apply(proposal)
    }
  },
  history: class extends Site {
    override apply(proposal: StackProposal): readonly string[] {
      const warnings = super.apply(proposal)
      const part = {
        id: `lost/${proposal.number}`,
        content: { services: [], networks: [], files: [] },
      }
      this.cluster.submit({ type: 'stack.upload', stack: 'lost', prefix: 'lost/', part })
      return warnings
    }
  },
}

for (const [kind, FaultySite] of Object.entries(planted)) {
  t.test(`a planted fault of the kind "${kind}" is noticed`, async (t) => {
    const isNoticed = (seed: number): boolean =>
      new Story(new FaultySite(), seed)
        .play(stepCount)
        .violations.some((each) => each.startsWith(`${kind}:`))
    t.ok([1, 2, 3, 4, 5, 6, 7, 8].some(isNoticed))
  })
}
