-- What scripts see. This chunk runs once in each Lua state and returns the functions that start a run.
--
-- Nothing of one run is visible to the next. All that a script can write to was made for its run: its globals, and a view of
-- each library. What lies behind them is out of reach, for their metatables are hidden, and Lua's functions for looking
-- behind (debug, getfenv, newproxy) do not exist here.

local native, libraries, loading_redis = ...
local error, next, pairs, setfenv, setmetatable, type = error, next, pairs, setfenv, setmetatable, type
local raw_getmetatable, raw_pcall, raw_rawset, raw_xpcall = getmetatable, pcall, rawset, xpcall
local raw_resume, select, tonumber, tostring = coroutine.resume, select, tonumber, tostring
local compile, explain, thrown = native.compile, native.explain, native.thrown

-- What getmetatable shows of a hidden metatable.
local HIDDEN = "hidden"

local READ_ONLY = "Attempt to modify a readonly table"

local function refuse()
  error(READ_ONLY, 2)
end

local function no_such_global(name)
  return "Script attempted to access nonexistent global variable '" .. tostring(name) .. "'"
end

local function missing(_, name)
  error(no_such_global(name), 2)
end

local function view_of(library)
  return {__index = library, __newindex = refuse, __metatable = HIDDEN}
end

local views = {}
for name, library in pairs(libraries) do
  views[name] = view_of(library)
end
local loading_view = view_of(setmetatable(loading_redis, {__index = missing}))
local nothing = view_of({})

-- The globals of this run.
local globals

local base = {
  _VERSION = _VERSION, assert = assert, collectgarbage = native.collectgarbage, error = error, gcinfo = gcinfo, ipairs = ipairs,
  next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, select = select, setmetatable = native.setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = native.unpack,
}

function base.getmetatable(value)
  local metatable = raw_getmetatable(value)
  if metatable == HIDDEN then
    return setmetatable({}, nothing)
  end
  return metatable
end

function base.rawset(table, key, value)
  if raw_getmetatable(table) == HIDDEN then
    error(READ_ONLY, 0)
  end
  return raw_rawset(table, key, value)
end

-- As Redis has it: of an error reply only its text.
local function caught(is_fine, first, ...)
  if is_fine then
    return true, first, ...
  end
  first = (thrown(first))
  if type(first) == "table" and type(first.err) == "string" then
    first = first.err
  end
  return false, first
end

function base.pcall(...)
  return caught(raw_pcall(...))
end

local function returned(is_fine, first, ...)
  if is_fine then
    return true, first, ...
  end
  return false, (thrown(first))
end

-- Lua would not interrupt a handler that is told of an interrupt.
function base.xpcall(run, handler)
  return returned(raw_xpcall(run, function(err)
    local value, is_over = thrown(err)
    if is_over then
      return value
    end
    return handler(value)
  end))
end

libraries.coroutine.resume = function(...)
  return returned(raw_resume(...))
end

function base.load(pieces, name)
  return compile(pieces, name, globals)
end
base.loadstring = base.load

-- Lua would move elements for minutes to insert one far in front of a list.
local raw_insert = table.insert

function libraries.table.insert(list, at, ...)
  if type(list) ~= "table" then
    error("bad argument #1 to 'insert' (table expected, got " .. type(list) .. ")", 2)
  elseif select("#", ...) == 1 and (tonumber(at) or 1) < 1 then
    error("bad argument #2 to 'insert' (position out of bounds)", 2)
  end
  return raw_insert(list, at, ...)
end

-- What the globals of this run hold.
local values

-- A run gets its view of a library when it first asks, as most scripts use `redis` alone.
setmetatable(base, {__index = function(_, name)
  if not views[name] then
    error(no_such_global(name), 2)
  end
  values[name] = setmetatable({}, views[name])
  return values[name]
end})
local behind = {__index = base}

local function values_of_run(KEYS, ARGV)
  values = setmetatable({KEYS = KEYS, ARGV = ARGV, _G = globals}, behind)
  return values
end

-- Makes globals that can be read only; `sight` is their metatable, whose __index says what they are.
local function lock(sight)
  sight.__newindex, sight.__metatable = refuse, HIDDEN
  globals = setmetatable({}, sight)
  return globals
end

local function eval(chunk, KEYS, ARGV)
  local sight = {}
  setfenv(chunk, lock(sight))
  sight.__index = values_of_run(KEYS, ARGV)
  return raw_xpcall(chunk, explain)
end

-- A library's functions are made anew for each call. While it is loaded it sees `redis` only.
local sight_of_library

local function load_library(chunk)
  local redis = setmetatable({}, loading_view)
  sight_of_library = {__index = setmetatable({redis = redis}, {__index = missing})}
  setfenv(chunk, lock(sight_of_library))
  return raw_xpcall(chunk, explain)
end

local function call_function(callback, keys, args)
  sight_of_library.__index = values_of_run(nil, nil)
  return raw_xpcall(function() return callback(keys, args) end, explain)
end

-- Methods of strings.
local of_strings = raw_getmetatable("")
of_strings.__index, of_strings.__metatable = libraries.string, HIDDEN

return eval, load_library, call_function
