-- What scripts see. This chunk runs once in each Lua state and returns the functions that start a run.
--
-- Nothing of one run is visible to the next. All runs share the globals and the libraries, but reach them only through empty,
-- read-only proxies. The metatables of those are hidden; rawset, setmetatable and the table library (lua/checks.c) refuse them;
-- and Lua's functions for looking behind them (debug, getfenv, newproxy) do not exist here.
-- next, pairs and rawget read the contents of a proxy, so every table among those must be a proxy too, or belong to one run.

local native, libraries, loading_redis = ...
local error, next, pairs, setfenv, setmetatable, type = error, next, pairs, setfenv, setmetatable, type
local raw_getmetatable, raw_pcall, raw_rawset, raw_xpcall = getmetatable, pcall, rawset, xpcall
local wrap, raw_resume, tostring = coroutine.wrap, coroutine.resume, tostring
local compile, explain, thrown = native.compile, native.explain, native.thrown

-- What getmetatable shows of a hidden metatable.
local HIDDEN = "hidden"

local READ_ONLY = "Attempt to modify a readonly table"

local function refuse()
  error(READ_ONLY, 2)
end

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local function strict(values)
  return setmetatable(values, {__index = missing})
end

-- Returns the proxy and its metatable.
local function read_only(values)
  local metatable = {__index = values, __newindex = refuse, __metatable = HIDDEN}
  return setmetatable({}, metatable), metatable
end

local nothing = read_only({})

-- Each run sets `scope.__index` to the variables that it may see.
local globals, scope = read_only(nil)

local base = {
  _VERSION = _VERSION, assert = assert, collectgarbage = native.collectgarbage, error = error, gcinfo = gcinfo, ipairs = ipairs,
  next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, select = select, setmetatable = native.setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, _G = globals,
}

function base.getmetatable(value)
  local metatable = raw_getmetatable(value)
  if metatable == HIDDEN then
    return nothing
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

libraries.coroutine.wrap = function(run)
  native.note_wrap()
  return wrap(run)
end

function base.load(pieces, name)
  return compile(pieces, name, globals)
end
base.loadstring = base.load

for name, library in pairs(libraries) do
  base[name] = read_only(library)
end
-- Valkey's name for the same table.
base.server = base.redis
strict(base)

local function eval(chunk, KEYS, ARGV)
  scope.__index, base.KEYS, base.ARGV = base, KEYS, ARGV
  local is_fine, value = raw_xpcall(setfenv(chunk, globals), explain)
  base.KEYS, base.ARGV = nil, nil
  return is_fine, value
end

-- A library's functions are made anew for each call. While it is loaded it sees only `redis`, under both names.
local loading_api = read_only(strict(loading_redis))
local loading = strict({redis = loading_api, server = loading_api})

local function load_library(chunk)
  scope.__index = loading
  return raw_xpcall(setfenv(chunk, globals), explain)
end

local function call_function(callback, keys, args)
  -- A script that was stopped has left its arguments behind.
  scope.__index, base.KEYS, base.ARGV = base, nil, nil
  return raw_xpcall(function() return callback(keys, args) end, explain)
end

-- Methods of strings.
local of_strings = raw_getmetatable("")
of_strings.__index, of_strings.__metatable = libraries.string, HIDDEN

return eval, load_library, call_function
