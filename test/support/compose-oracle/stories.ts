// Draws a story from a seed, and shortens a story that fails. A story is a list of steps, and each step
// is a few edits followed by one command. The edits of the first step write the project.

import { present } from '../../../core/base/assert.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import {
  applyEdit,
  database,
  dataPaths,
  describeEdit,
  type Edit,
  emptyProject,
  mountedFiles,
  type Project,
  type Section,
} from './project.ts'

export type Story = readonly Step[]

export interface Step {
  readonly edits: readonly Edit[]
  readonly command: Command
}

export type Command =
  | { readonly type: 'up'; readonly isPruning: boolean }
  | { readonly type: 'down' }
  /** An empty list means all services. */
  | { readonly type: 'restart' | 'stop' | 'start'; readonly services: readonly string[] }

/** A choice that is listed several times is more likely. */
type Pick = <T>(choices: readonly T[]) => T
type DrawEdit = (pick: Pick, project: Project) => Edit

const stepsMin = 6
const appNames = ['web', 'api', 'worker']
const images = ['app:1', 'app:2', 'app:latest', `app:\${TAG:-1}`, 'store:1', 'store:latest']
const envFileValues = ['one', 'two', '"two words"', "'$literal'", 'plain # comment', `\${COLOR}`]
const environmentValues = ['one', 'two', '', `\${COLOR:-none}`, `x-\${SIZE-unset}`, 'a$$b {{.c}}']
const schedules = ['0 3 1 1 *', '0 4 1 1 *']

export function drawStory(seed: number): Story {
  const random = numberedRandom(seed)
  const pick: Pick = (choices) => present(choices[below(random, choices.length)], 'a choice')
  let project = emptyProject
  const draw = (kinds: readonly DrawEdit[]): Edit => {
    for (;;) {
      const edit = pick(kinds)(pick, project)
      const edited = applyEdit(project, edit)
      if (edit.type !== 'file' && JSON.stringify(edited) === JSON.stringify(project)) continue
      project = edited
      return edit
    }
  }
  const drawMany = (count: number, kinds: readonly DrawEdit[]): readonly Edit[] =>
    Array.from({ length: count }, () => draw(kinds))
  const first = [
    draw([addService]),
    draw([addService, addService, addDatabase]),
    // Skep remembers a project's rules through `down` only if the project has data.
    draw([namedVolume]),
    ...drawMany(5, [mount, mount, configMount, configMount, ...variableEdits, skepLabel, scale]),
  ]
  const story: Step[] = [{ edits: first, command: { type: 'up', isPruning: false } }]
  while (story.length < stepsMin || ['down', 'stop'].includes(story.at(-1)?.command.type ?? '')) {
    const command = drawCommand(pick, project, story)
    const edits =
      command.type === 'up'
        ? drawMany(pick([0, 1, 1, 1, 2, 2, 3]), [...settingEdits, ...shapeEdits])
        : drawMany(pick([0, 1]), settingEdits)
    story.push({ edits, command })
  }
  return story
}

/** Returns a shorter story that still fails. Each attempt leaves out one service, step or edit. */
export async function shrink(
  story: Story,
  isFailing: (story: Story) => Promise<boolean>,
): Promise<Story> {
  const withoutEdits = (isLeftOut: (edit: Edit) => boolean) => (steps: Story) =>
    steps.map((step) => ({ ...step, edits: step.edits.filter((edit) => !isLeftOut(edit)) }))
  const cuts = [
    ...[...appNames, database.service].map((name) =>
      withoutEdits((edit) => 'service' in edit && edit.service === name),
    ),
    ...story.map(
      ({ command }) =>
        (steps: Story) =>
          steps.filter((s) => s.command !== command),
    ),
    ...story.flatMap(({ edits }) => edits).map((edit) => withoutEdits((other) => other === edit)),
  ]
  let shortest = story
  for (const cut of cuts) {
    const shorter = cut(shortest)
    const isNew = describeStory(shorter) !== describeStory(shortest)
    if (isNew && isPossible(shorter) && (await isFailing(shorter))) shortest = shorter
  }
  return shortest
}

export function describeStory(story: Story): string {
  const lines = story.map(({ edits, command }, index) => {
    const words = [...edits.map(describeEdit), `run: ${describeCommand(command)}`]
    return `${index + 1}. ${words.join('\n   ')}`
  })
  return lines.join('\n')
}

function describeCommand(command: Command): string {
  if (command.type === 'up') return command.isPruning ? 'up --remove-orphans' : 'up'
  return command.type === 'down' ? 'down' : [command.type, ...command.services].join(' ')
}

function drawCommand(pick: Pick, project: Project, story: Story): Command {
  const isAfterStop = story.at(-1)?.command.type === 'stop'
  for (;;) {
    const type = isAfterStop
      ? pick(['start', 'start', 'up', 'restart', 'down'] as const)
      : pick(['up', 'up', 'up', 'up', 'up', 'up', 'down', 'restart', 'stop'] as const)
    const services = pick([[], [anyService(pick, project)]])
    const command: Command =
      type === 'up'
        ? { type, isPruning: pick([true, true, false]) }
        : type === 'down'
          ? { type }
          : { type, services }
    if (isPossible([...story, { edits: [], command }])) return command
  }
}

/**
 * Reports whether every command has something to act on. `restart`, `stop` and `start` also need a file
 * that lists exactly the deployed services.
 */
function isPossible(story: Story): boolean {
  let project = emptyProject
  let deployed: readonly string[] = []
  return story.every(({ edits, command }) => {
    project = edits.reduce(applyEdit, project)
    const names = Object.keys(project.services)
    if (names.length === 0) return false
    if (command.type === 'up') {
      deployed = command.isPruning ? names : [...new Set([...deployed, ...names])]
      return true
    }
    if (deployed.length === 0) return false
    if (command.type === 'down') deployed = []
    return (
      command.type === 'down' ||
      (deployed.toSorted().join() === names.toSorted().join() &&
        command.services.every((name) => names.includes(name)))
    )
  })
}

function anyService(pick: Pick, project: Project): string {
  return pick(Object.keys(project.services))
}

function appsOf(project: Project): readonly string[] {
  return appNames.filter((name) => name in project.services)
}

/** Sets an entry. If the service has that entry, one of two edits removes it instead. */
function entry(
  pick: Pick,
  project: Project,
  [service, section, key, value]: readonly [string, Section, string, string],
): Edit {
  const isSet = project.services[service]?.sections[section]?.[key] !== undefined
  return {
    type: 'entry',
    service,
    section,
    key,
    value: isSet && pick([true, false]) ? undefined : value,
  }
}

const addService: DrawEdit = (pick, project) => {
  const unused = appNames.filter((name) => !(name in project.services))
  if (Object.keys(project.services).length >= 3) return removeService(pick, project)
  const scaleKey = pick(['scale', 'deploy.replicas'] as const)
  return {
    type: 'add-service',
    service: present(unused[0], 'a name'),
    image: pick(images),
    scaleKey,
  }
}

const addDatabase: DrawEdit = () => {
  const { service, image } = database
  return { type: 'add-service', service, image, scaleKey: 'scale' }
}

const removeService: DrawEdit = (pick, project) =>
  appsOf(project).length > 1
    ? { type: 'remove-service', service: pick(appsOf(project)) }
    : addService(pick, project)

const scale: DrawEdit = (pick, project) => ({
  type: 'scale',
  service: pick(appsOf(project)),
  replicas: pick([0, 1, 1, 1, 2, 2, 2, 3]),
})

const image: DrawEdit = (pick, project) => ({
  type: 'image',
  service: pick(appsOf(project)),
  image: pick(images),
})

const moveTag: DrawEdit = (pick, project) => {
  const written = present(project.services[anyService(pick, project)], 'a service').image
  const image = written.replace(/\$.*/, project.variables['TAG'] ?? '1')
  return { type: 'move-tag', image, part: pick(['major', 'minor'] as const) }
}

const namedVolume: DrawEdit = (pick, project) => {
  const service = anyService(pick, project)
  const path = service === database.service ? database.path : '/data'
  return entry(pick, project, [service, 'volumes', path, `${service}-data:${path}`])
}

const mount: DrawEdit = (pick, project) => {
  const [service, path] = [pick(appsOf(project)), pick(dataPaths)]
  const own = `${service}-${path.slice(1)}`
  const value = pick([path, path, `${own}:${path}`, `shared:${path}`, `./${own}:${path}`])
  return entry(pick, project, [service, 'volumes', path, value])
}

const unmount: DrawEdit = (pick, project) => {
  const service = pick(appsOf(project))
  const paths = Object.keys(project.services[service]?.sections.volumes ?? { '/data': '' })
  return { type: 'entry', service, section: 'volumes', key: pick(paths), value: undefined }
}

const configMount: DrawEdit = (pick, project) => {
  const [source, path] = pick([
    ['./app.conf', '/etc/app.conf'],
    ['./conf', '/conf'],
  ] as const)
  const value = `${source}:${path}${pick([':ro', ':ro', ''])}`
  return entry(pick, project, [pick(appsOf(project)), 'volumes', path, value])
}

const editFile: DrawEdit = (pick) => ({
  type: 'file',
  path: pick(Object.values(mountedFiles)),
  how: pick(['overwrite', 'replace'] as const),
})

const label: DrawEdit = (pick, project) => {
  const value = pick(['red', 'blue', `\${COLOR:-none}`])
  return entry(pick, project, [anyService(pick, project), 'labels', 'com.example.team', value])
}

const skepLabelIn =
  (section: Section): DrawEdit =>
  (pick, project) => {
    const service = anyService(pick, project)
    const host = `${pick(['www', 'new'])}.${service}.\${COMPOSE_PROJECT_NAME}.test:8080`
    const { volumes = {}, ...sections } = project.services[service]?.sections ?? {}
    const hasData = Object.values(volumes).some((each) => /^\w.*:/.test(each))
    const [key, value] = pick([
      ['skep.host', host],
      hasData ? ['skep.backup.schedule', pick(schedules)] : ['skep.host', host],
    ] as const)
    // A label stays in the section that already has it.
    const sectionsWithKey = (['labels', 'deploy.labels'] as const).filter((s) => sections[s]?.[key])
    return entry(pick, project, [service, sectionsWithKey[0] ?? section, key, value])
  }
const skepLabel = skepLabelIn('labels')

const variableEdits: readonly DrawEdit[] = [
  (pick, project) => {
    const [service, key] = [anyService(pick, project), pick(['MODE', 'LEVEL'])]
    return entry(pick, project, [service, 'environment', key, pick(environmentValues)])
  },
  (pick, project) => {
    const [service, key] = [anyService(pick, project), pick(['MODE', 'TOKEN'])]
    return entry(pick, project, [service, 'env_file', key, pick(envFileValues)])
  },
  (pick) => {
    const key = pick(['COLOR', 'COLOR', 'SIZE', 'TAG'])
    const values = key === 'TAG' ? ['1', '2'] : ['green', '"dark red"', '']
    return {
      type: 'variable',
      key,
      value: pick([true, false, false, false]) ? undefined : pick(values),
    }
  },
]

const settingEdits: readonly DrawEdit[] = [
  ...variableEdits,
  ...[image, moveTag, moveTag, label, skepLabel, skepLabel, skepLabelIn('deploy.labels')],
  ...[mount, mount, unmount, configMount, editFile, editFile],
]
/** These edits change the set of containers, so `up` always follows them. */
const shapeEdits: readonly DrawEdit[] = [scale, scale, scale, addService, removeService]
