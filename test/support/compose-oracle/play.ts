// Plays a story under Docker Compose and under Skep, and compares the two after each step.

import { reasonOf } from '../../../core/base/error.ts'
import { type Adjustment, accepted, type Scene } from './accepted.ts'
import { Checkout, type Container, type Site } from './checkout.ts'
import { compareFacts, factsOf, writeData } from './facts.ts'
import { imageNames, publishImage, registryHost } from './images.ts'
import {
  applyEdit,
  composeFileOf,
  emptyProject,
  envFilesOf,
  firstBuild,
  mapValues,
  type Project,
} from './project.ts'
import type { Step, Story } from './stories.ts'

export interface Stage {
  readonly compose: Site
  readonly skep: Site
  /** The directory that the registry of each host serves. */
  readonly registry: string
}

export interface Failure {
  /** The steps up to the first one with a difference. */
  readonly story: Story
  readonly differences: readonly string[]
  /** The output of Skep's last command. */
  readonly output: string
}

interface Side {
  readonly checkout: Checkout
  readonly history: Map<string, Container>
  containers: readonly Container[]
}

/** Returns undefined if Skep has behaved as expected. `name` must be a new project name. */
export async function play(stage: Stage, name: string, story: Story): Promise<Failure | undefined> {
  const playing = new Playing(stage, name)
  try {
    for (const [index, step] of story.entries()) {
      const differences = await playing.take(step, index + 1).catch((error) => [reasonOf(error)])
      if (differences.length === 0) continue
      return { story: story.slice(0, index + 1), differences, output: playing.output }
    }
    return undefined
  } finally {
    await playing.close()
  }
}

class Playing {
  readonly #registry: string
  readonly #name: string
  readonly #compose: Side
  readonly #skep: Side
  readonly #adjustments: readonly Adjustment[] = accepted.flatMap((difference) =>
    difference.type === 'adjusted' ? [difference.adjust()] : [],
  )
  #project: Project = emptyProject

  constructor({ compose, skep, registry }: Stage, name: string) {
    this.#registry = registry
    this.#name = name
    this.#compose = { checkout: new Checkout(compose, name), history: new Map(), containers: [] }
    this.#skep = { checkout: new Checkout(skep, name), history: new Map(), containers: [] }
    for (const image of imageNames) this.#publish(image)
  }

  get output(): string {
    return this.#skep.checkout.output
  }

  /** Takes one step on both sides, and returns the differences. */
  async take(step: Step, number: number): Promise<readonly string[]> {
    const { command } = step
    const [compose, skep, sides] = [this.#compose, this.#skep, this.#sides]
    this.#edit(step, number)
    const scene = (): Scene => {
      const { containers, history } = compose
      const remove = ({ id }: Container): Promise<unknown> =>
        compose.checkout.site.daemon.request({
          method: 'DELETE',
          path: `/containers/${id}?force=1`,
        })
      return { project: this.#project, command, containers, history, remove }
    }
    for (const { beforeCommand } of this.#adjustments) await beforeCommand?.(scene())
    this.#writeFiles()
    // Both commands must have ended before a failure of either one leads to the cleanup.
    const runs = sides.map(({ checkout }) => checkout.run(command))
    await Promise.allSettled(runs)
    await Promise.all(runs)
    for (const side of sides) side.containers = await side.checkout.containers()
    for (const { afterCommand } of this.#adjustments) afterCommand?.(scene())
    const found = factsOf(skep.containers, skep.history)
    const expected = this.#adjustments.reduce(
      (facts, { expect }) => expect?.(facts, found) ?? facts,
      factsOf(compose.containers, compose.history),
    )
    for (const { containers, history } of sides) {
      for (const container of containers) {
        history.set(container.replica, container)
        writeData(container, number)
      }
    }
    return compareFacts(expected, found)
  }

  /** A failed removal must not hide the story's result, and closing the lab removes the remaining containers. */
  async close(): Promise<void> {
    await Promise.allSettled(this.#sides.map(({ checkout }) => checkout.remove()))
  }

  get #sides(): readonly Side[] {
    return [this.#compose, this.#skep]
  }

  #edit({ edits }: Step, number: number): void {
    for (const edit of edits) {
      this.#project = applyEdit(this.#project, edit)
      if (edit.type === 'move-tag') this.#publish(edit.image)
      if (edit.type !== 'file') continue
      for (const { checkout } of this.#sides) checkout.write(edit.path, `step ${number}`, edit.how)
    }
  }

  #publish(image: string): void {
    const build = this.#project.builds[image] ?? firstBuild
    publishImage(this.#registry, { project: this.#name, image, build })
  }

  #writeFiles(): void {
    const file = composeFileOf(this.#project, `${registryHost}/${this.#name}`)
    const services = mapValues(file.services, (written, name) =>
      this.#adjustments.reduce((each, { service }) => service?.(each, name) ?? each, written),
    )
    this.#skep.checkout.write('compose.yaml', JSON.stringify(file, undefined, 2))
    this.#compose.checkout.write('compose.yaml', JSON.stringify({ ...file, services }))
    for (const [path, content] of Object.entries(envFilesOf(this.#project))) {
      for (const { checkout } of this.#sides) checkout.write(path, content)
    }
  }
}
