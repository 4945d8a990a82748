// The top level of each module runs during the build, and every instance starts from a snapshot taken after it.
// This module provides `process.env`, and keeps configuration and random values out of the snapshot.
import { getEnvironment } from 'wasi:cli/environment@0.2.12';
import { callerPosition } from './stack.js';

let isRunning = false;
let calls = 0;
/** @type {Record<string, string>} */
const variables = Object.create(null);
/**
 * The variables that packages have read during the build, with the position of a read.
 * @type {Map<string, string>}
 */
const readEarly = new Map();
const engineRandom = Math.random;

/** Must be called at the start of each exported function. */
export function start() {
  calls++;
  if (isRunning) return;
  isRunning = true;
  Math.random = engineRandom;
  for (const [name, value] of getEnvironment()) {
    variables[name] = value;
    const position = readEarly.get(name);
    if (position) console.warn(`${name} is set, but ${position} read it during the build, when it was not`);
  }
  setEnvironment(variables);
}

/** Returns the number of the current call of an exported function. */
export function callNumber() {
  return calls;
}

/**
 * Throws during the build.
 * @param {string} feature
 */
export function requireRunning(feature) {
  if (isRunning) return;
  throw new Error(
    `${callerPosition()} uses ${feature} at the top level of a module, which runs during the build. ` +
      'Move that code into a function that handles a request.',
  );
}

setEnvironment(
  new Proxy(variables, {
    get(_, name) {
      if (isRunning || typeof name === 'symbol' || name in variables) return Reflect.get(variables, name);
      const position = callerPosition();
      if (isInProject(position)) requireRunning(`process.env.${name}`);
      readEarly.set(name, position);
      return undefined;
    },
    ownKeys() {
      if (isInProject(callerPosition())) requireRunning('process.env');
      return Reflect.ownKeys(variables);
    },
  }),
);

// Packages use it at their top level for unique names of properties, which is harmless.
Math.random = () => {
  if (!isRunning && isInProject(callerPosition())) requireRunning('Math.random');
  return engineRandom();
};

for (const name of /** @type {const} */ (['getRandomValues', 'randomUUID'])) {
  const generate = crypto[name];
  Object.defineProperty(crypto, name, {
    configurable: true,
    writable: true,
    value: (/** @type {unknown[]} */ ...args) => {
      requireRunning(`crypto.${name}`);
      return Reflect.apply(generate, crypto, args);
    },
  });
}

/**
 * Sets the object from which the bundled `process.env` reads. Some packages read `globalThis.process.env`.
 * @param {Record<string, string>} environment
 */
function setEnvironment(environment) {
  Object.assign(globalThis, { __env__: environment, process: { env: environment } });
}

/** @param {string} position */
function isInProject(position) {
  return position.startsWith('src/');
}
